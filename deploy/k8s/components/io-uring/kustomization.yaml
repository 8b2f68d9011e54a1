# Allows io_uring. Every machine needs deploy/docker/seccomp.json as /var/lib/kubelet/seccomp/kvstore.json.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
configMapGenerator:
  - name: kvstore-settings
    behavior: merge
    # A node that cannot use io_uring after all fails to start, instead of falling back to epoll.
    literals: [IO_BACKEND=io_uring]
patches:
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: { name: kvstore }
      spec:
        template:
          spec:
            securityContext:
              seccompProfile: { type: Localhost, localhostProfile: kvstore.json }
