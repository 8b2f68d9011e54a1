# kubectl apply -k deploy/k8s, after creating the secret as deploy/README.md describes.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [services.yaml, statefulset.yaml, disruption.yaml, network.yaml]
images:
  # With your registry: registry.example/kvstore. The tag is that in statefulset.yaml.
  - name: kvstore
    newName: kvstore
configMapGenerator:
  - name: kvstore-settings
    literals:
      # These files cannot bring a certificate with them, so tokens and data cross the pods' network in clear text, and
      # only network.yaml keeps other pods away. If you do not trust that network, use the overlay tls.
      - TLS_MODE=off
      # These three found the cluster, and any further pod waits to be added. The list stays as it is when you scale.
      - KVSTORE_JOIN=true
      - KVSTORE_PEERS=kvstore-0.kvstore-peers:8081,kvstore-1.kvstore-peers:8081,kvstore-2.kvstore-peers:8081
