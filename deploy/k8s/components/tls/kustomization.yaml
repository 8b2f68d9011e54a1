# Requires TLS of clients and members. The secret kvstore-tls holds tls.crt, tls.key and ca.crt.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
configMapGenerator:
  - name: kvstore-settings
    behavior: merge
    literals:
      # A cluster that runs without TLS must be updated with `offer` first: see deploy/README.md.
      - TLS_MODE=require
      - TLS_CERT_FILE=/tls/tls.crt
      - TLS_KEY_FILE=/tls/tls.key
      - TLS_CA_FILE=/tls/ca.crt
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
                readinessProbe: { httpGet: { scheme: HTTPS } }
                # Mounted without subPath, so that a renewed certificate reaches the running node.
                volumeMounts: [{ name: tls, mountPath: /tls, readOnly: true }]
            volumes:
              # 288 is mode 0440: the node refuses a key that everybody may read.
              - { name: tls, secret: { secretName: kvstore-tls, defaultMode: 288 } }
