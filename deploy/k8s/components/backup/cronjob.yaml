apiVersion: batch/v1
kind: CronJob
metadata: { name: kvstore-backup }
spec:
  schedule: "15 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # Each attempt reads all data, so there are only two more.
      backoffLimit: 2
      template:
        # network.yaml admits this label. With app: kvstore, the Service would send clients to this pod.
        metadata: { labels: { kvstore-client: "true" } }
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: backup
              image: kvstore:0.19.0
              args: ["backup", "-into", "/backups", "-keep", "7", "-allow-down"]
              env:
                - { name: KVSTORE_URL, value: "http://kvstore:8081" }
                # During a rotation the secret has several tokens, which only a file may hold.
                - { name: CLIENT_TOKEN_FILE, value: /tokens/client-token }
              resources:
                requests: { cpu: 250m, memory: 256Mi }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: backups, mountPath: /backups }
                - { name: tokens, mountPath: /tokens, readOnly: true }
          volumes:
            - { name: backups, persistentVolumeClaim: { claimName: kvstore-backups } }
            - name: tokens
              secret:
                secretName: kvstore-backup
                items: [{ key: client-token, path: client-token }]
                # 288 is mode 0440: kvstore refuses a file of tokens that everybody may read.
                defaultMode: 288
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: kvstore-backups }
spec:
  accessModes: [ReadWriteOnce]
  # Use storage that does not fail together with the members. It needs up to eight times the data of all members.
  resources: { requests: { storage: 200Gi } }
