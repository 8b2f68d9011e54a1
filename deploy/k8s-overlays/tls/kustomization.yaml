# deploy/k8s with TLS. The member names stay the same, and the certificate must list each of them.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../k8s]
components: [../../k8s/components/tls]
