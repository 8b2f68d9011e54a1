# FOR NEW CLUSTERS ONLY: member names determine which member stores a key, and cannot be changed afterwards.
#
# Names the members kvstore-0.kvstore-peers.NAMESPACE.svc and so on, which a certificate for
# *.kvstore-peers.NAMESPACE.svc covers. A wildcard needs two labels after it, so *.kvstore-peers is not valid.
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
            containers:
              - name: kvstore
                # A value can refer only to variables above it, so POD_NAME is repeated here.
                env:
                  - name: POD_NAME
                    valueFrom: { fieldRef: { fieldPath: metadata.name } }
                  - name: POD_NAMESPACE
                    valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
                  - { name: POD_DOMAIN, value: "kvstore-peers.$(POD_NAMESPACE).svc" }
                  - { name: KVSTORE_ADVERTISE, value: "$(POD_NAME).$(POD_DOMAIN):8081" }
                  # Overrides the list in the ConfigMap, where variables are not expanded.
                  - name: KVSTORE_PEERS
                    value: kvstore-0.$(POD_DOMAIN):8081,kvstore-1.$(POD_DOMAIN):8081,kvstore-2.$(POD_DOMAIN):8081
