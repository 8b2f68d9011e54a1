# Backs up all members every night to a volume of its own, and keeps the last seven backups (docs/backup.md).
#
# The job has a token that cannot write. Create it first, because the members do not start without it:
#
#   kubectl create secret generic kvstore-backup --from-literal=client-token="$(openssl rand -hex 32) name=backup backup"
#
# That secret becomes the members' file of read tokens. Add any others on further lines; the job sends the first.
#
# With the component tls, change KVSTORE_URL in cronjob.yaml to https://kvstore:8081, mount ca.crt of the secret
# kvstore-tls, and name that file in TLS_CA_FILE.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [cronjob.yaml]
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
                env: [{ name: CLIENT_READ_TOKEN_FILE, value: /read-tokens/client-token }]
                volumeMounts: [{ name: read-tokens, mountPath: /read-tokens, readOnly: true }]
            volumes:
              # 288 is mode 0440: the node refuses a file of tokens that everybody may read.
              - { name: read-tokens, secret: { secretName: kvstore-backup, defaultMode: 288 } }
