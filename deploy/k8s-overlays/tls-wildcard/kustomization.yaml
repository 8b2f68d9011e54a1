# FOR NEW CLUSTERS ONLY: deploy/k8s with TLS, and with member names that one wildcard certificate covers.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../k8s]
components: [../../k8s/components/qualified-names, ../../k8s/components/tls]
