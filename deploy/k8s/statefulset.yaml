apiVersion: apps/v1
kind: StatefulSet
metadata: { name: kvstore }
spec:
  replicas: 3
  serviceName: kvstore-peers
  # At the first start no member is ready until it reaches the others. With this policy an update
  # may stop a member while another is down: see "Updating an installation" in ../README.md.
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: kvstore } }
  template:
    metadata: { labels: { app: kvstore } }
    spec:
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      # The node needs none of the variables that describe the services of its namespace.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        # Where this profile refuses io_uring, the node uses epoll. components/io-uring allows io_uring.
        seccompProfile: { type: RuntimeDefault }
      # Replicas on one machine are lost together, so a pod stays Pending until it has a machine without another member.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: { matchLabels: { app: kvstore } }
      containers:
        - name: kvstore
          image: kvstore:0.19.0
          ports: [{ name: http, containerPort: 8081 }]
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            # Member names determine which member stores a key. They must never change for an existing cluster.
            - { name: KVSTORE_ADVERTISE, value: "$(POD_NAME).kvstore-peers:8081" }
            # A pod sees all cores of its machine, however few it may use.
            - name: KVSTORE_CORES
              valueFrom: { resourceFieldRef: { resource: limits.cpu } }
            # The node reads these files again when the secret changes, so they rotate without a restart.
            - { name: CLUSTER_SECRET_FILE, value: /secrets/cluster-secret }
            - { name: CLIENT_TOKEN_FILE, value: /tokens/client-token }
            # Only this token may change the members. `kubectl exec POD -- /kvstore cluster` sends it.
            - { name: ADMIN_TOKEN_FILE, value: /tokens/admin-token }
          envFrom: [{ configMapRef: { name: kvstore-settings } }]
          # Whole cores, and requests equal to limits: a core that is taken away for 100 ms holds up all its clients.
          # Only then does kubelet's CPU manager policy `static` give a pod CPUs of its own. Without that policy
          # pods of two clusters on one machine may be tied to the same CPUs.
          resources:
            requests: { cpu: "2", memory: 4Gi }
            limits: { cpu: "2", memory: 4Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          # No startupProbe: a pod is not ready for as long as it waits to be added.
          readinessProbe:
            httpGet: { path: /ready, port: http }
            # A new pod has a new address, which the other members learn only after the cluster's DNS cache has expired
            # (usually 30 s) and they have looked again (every 5 s). If an update or a drain stopped the next member
            # before that, the third would have no quorum.
            initialDelaySeconds: 45
            periodSeconds: 5
            failureThreshold: 2
          # A node that stops answers for one more second: the Service must have heard of it before.
          lifecycle: { preStop: { sleep: { seconds: 5 } } }
          # No livenessProbe: if a core hangs, the process ends by itself, and a restart cures nothing else that makes a
          # node unhealthy. A probe of /health would restart all nodes because one has a wrong clock.
          volumeMounts:
            - { name: data, mountPath: /data }
            # Mounted without subPath, so that a changed secret reaches the running node.
            - { name: tokens, mountPath: /tokens, readOnly: true }
            - { name: secrets, mountPath: /secrets, readOnly: true }
      volumes:
        - name: secrets
          secret: { secretName: kvstore, items: [{ key: cluster-secret, path: cluster-secret }], defaultMode: 288 }
        - name: tokens
          secret:
            secretName: kvstore
            items: [{ key: client-token, path: client-token }, { key: admin-token, path: admin-token }]
            # 288 is mode 0440: the node refuses a file of tokens that everybody may read.
            defaultMode: 288
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        # A local disk, or one that is as fast.
        # storageClassName: local-nvme
        resources: { requests: { storage: 50Gi } }
