# deploy/k8s with io_uring, which needs a seccomp profile on every machine.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../k8s]
components: [../../k8s/components/io-uring]
