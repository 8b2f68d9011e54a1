# Lets members share a machine, for a trial on a cluster with fewer machines than members. The loss of one machine may
# then lose every replica of a key.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: { name: kvstore }
      spec:
        template:
          spec:
            affinity: { podAntiAffinity: null }
            topologySpreadConstraints:
              - maxSkew: 1
                topologyKey: kubernetes.io/hostname
                whenUnsatisfiable: ScheduleAnyway
                labelSelector: { matchLabels: { app: kvstore } }
