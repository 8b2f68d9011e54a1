#!/usr/bin/env bash
# Tries the manifests on the cluster that cluster.sh has started. Each scenario has a namespace of its own that enforces
# the Pod Security level `restricted`.
#
#   deploy/k8s-test/cluster.sh PROGRAM deploy/k8s-test/scenarios.sh [SCENARIO...]       # all of them by default
# shellcheck source-path=SCRIPTDIR source=../../tests/scripts/lib.sh
. "$(dirname "$0")/../../tests/scripts/lib.sh"
: "${WORK:?run this script through cluster.sh}"
cd "$root"

image=$(sed -n 's/^  image: //p' deploy/docker/compose.yaml)
# The previous release.
released=2833beff

# ---- namespaces, volumes and certificates

begin() { # namespace
    namespace=$1
    kubectl create namespace "$namespace"
    kubectl label namespace "$namespace" pod-security.kubernetes.io/{enforce,warn}=restricted
    kubectl config set-context --current --namespace "$namespace" >/dev/null
    kubectl create secret generic kvstore --from-literal=cluster-secret="$(openssl rand -hex 32)" \
        --from-literal=client-token="$(openssl rand -hex 32)" --from-literal=admin-token="$(openssl rand -hex 32)"
    kubectl apply -f - <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: local, annotations: { storageclass.kubernetes.io/is-default-class: "true" } }
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
    # Two on each machine, so that a lack of volumes is never what keeps members apart.
    for machine in machine-{1,1,2,2,3,3,4,4}; do add_volume "$machine"; done
} >/dev/null

end() {
    kubectl delete namespace "$namespace"
    kubectl delete persistentvolumes --all
    rm -r "$WORK"/volume-*
} >/dev/null

add_volume() { # machine
    kubectl create -f - <<END
apiVersion: v1
kind: PersistentVolume
metadata: { generateName: $1- }
spec:
  storageClassName: local
  accessModes: [ReadWriteOnce]
  capacity: { storage: 50Gi }
  local: { path: $(mktemp -d "$WORK/volume-XXXXXX") }
  nodeAffinity:
    required: { nodeSelectorTerms: [{ matchExpressions: [{ key: kubernetes.io/hostname, operator: In, values: [$1] }] }] }
END
}

add_certificate() { # host names
    local new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes) names
    names=$(printf 'DNS:%s,' "$@")
    "${new[@]}" -subj /CN=ca -addext keyUsage=critical,keyCertSign -keyout "$WORK/ca.key" -out "$WORK/ca.crt" 2>/dev/null
    "${new[@]}" -subj /CN=kvstore -CA "$WORK/ca.crt" -CAkey "$WORK/ca.key" -addext basicConstraints=CA:FALSE \
        -addext "subjectAltName=${names%,}" -keyout "$WORK/tls.key" -out "$WORK/tls.crt" 2>/dev/null
    kubectl create secret generic kvstore-tls --from-file="$WORK"/{tls.crt,tls.key,ca.crt} >/dev/null
}

# ---- the cluster of kvstore

kv() { kubectl exec kvstore-0 -- /kvstore "$@"; }
rolled_out() { kubectl rollout status statefulset/kvstore --timeout 5m >/dev/null; }
apply() { kubectl apply --warnings-as-errors -k "$1" >/dev/null && rolled_out; }
restart() { kubectl rollout restart statefulset/kvstore >/dev/null && rolled_out; }
scale() { kubectl scale statefulset/kvstore --replicas "$1" >/dev/null; }
await_pod() { kubectl wait "pod/$1" --for create >/dev/null && kubectl wait "pod/$1" --for "$2" --timeout 5m >/dev/null; }
backend() { kubectl logs kvstore-0 | sed -n 's/.*I\/O Backend: *\([a-z_]*\).*/\1/p'; }

# Makes an overlay of a directory of manifests with further lines in its kustomization, and prints its path.
overlay_of() { # directory, lines
    local overlay
    overlay=$(mktemp -d -p "$WORK")
    ln -s "$root/deploy" "$overlay/deploy"
    printf '%s\n' "resources: [$1]" "${@:2}" >"$overlay/kustomization.yaml"
    echo "$overlay"
}

# ---- clients

start_client() { # name, arguments of kvstore
    kubectl create -f - >/dev/null <<END
apiVersion: v1
kind: Pod
metadata: { name: $1, labels: { kvstore-client: "true" } }
spec:
  restartPolicy: Never
  enableServiceLinks: false
  securityContext: { runAsNonRoot: true, seccompProfile: { type: RuntimeDefault } }
  containers:
    - name: client
      image: $image
      args: $(jq -cn '$ARGS.positional' --args -- "${@:2}")
      env:
        - { name: CLIENT_TOKEN, valueFrom: { secretKeyRef: { name: kvstore, key: client-token } } }
        - { name: TLS_CA_FILE, value: /tls/ca.crt }
      resources: { requests: { cpu: 0 }, limits: { cpu: 100m } }
      securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
      volumeMounts: [{ name: tls, mountPath: /tls }]
  volumes: [{ name: tls, secret: { secretName: kvstore-tls, optional: true } }]
END
    await_pod "$1" condition=Ready
}

client_succeeds() { # name
    await_pod "$1" condition=Ready=false
    # Leaves out bench's latencies, which say nothing on a shared machine.
    kubectl logs "$1" | sed '/^Summary:/,/^Status code/d; /^warning: .*in a hundred/d; /^$/d; s/^/      /'
    local code
    code=$(kubectl get pod "$1" -o jsonpath='{.status.containerStatuses[0].state.terminated.exitCode}')
    kubectl delete pod "$1" >/dev/null
    [ "$code" = 0 ]
}

# Runs a command while `kvstore verify` checks consistency, and `kvstore bench` checks that no request through the
# Service fails.
under_load() { # what, seconds of load, http or https, command
    # verify looks up each name once, and a restarted pod has a new address. A Service per pod keeps its address.
    for number in 0 1 2 3; do
        kubectl apply -f - >/dev/null <<END
apiVersion: v1
kind: Service
metadata: { name: member-$number }
spec: { selector: { statefulset.kubernetes.io/pod-name: kvstore-$number }, ports: [{ port: 8081 }] }
END
    done
    local began=$SECONDS
    start_client bench bench -quiet -z "$2s" -workload mixed -keys 1000 -load -verify -c 6 -rate 60 "$3://kvstore:8081"
    start_client verify verify -duration "$2s" -c 2 "$3"://member-{0,1,2}:8081
    check_that "$1" "${@:4}"
    check_that "that took $((SECONDS - began)) s, within the $2 s of load" test $((SECONDS - began)) -lt "$2"
    check_that "no request through the Service failed" client_succeeds bench
    check_that "verify found all promises kept" client_succeeds verify
}

# ---- scenarios

scale_up_and_down() { # what follows the pod's name in a member's name
    scale 4 && await_pod kvstore-3 'jsonpath={.status.phase}=Running' &&
        within 90 kv cluster add "kvstore-3.$1:8081" && rolled_out &&
        kv cluster remove "kvstore-3.$1:8081" && scale 3 && kubectl delete pvc data-kvstore-3
}

replace_volume() {
    kubectl delete pvc data-kvstore-1 --wait=false && kubectl delete pod kvstore-1 &&
        await_pod kvstore-1 'jsonpath={.status.phase}=Running' &&
        within 90 kv cluster replace kvstore-1.kvstore-peers:8081 && rolled_out
}

evict() { # pod
    echo '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "'"$1"'"}}' |
        kubectl create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" -f - 2>&1
}

scenario_base() {
    check_that "deploy/k8s is applied" apply deploy/k8s
    check "the nodes fall back to epoll" epoll "$(backend)"
    check_that "a key is written" kv put greeting hello
    under_load "3, 4 and 3 members" 150 http scale_up_and_down kvstore-peers
    under_load "a rolling update" 270 http restart
    check_that "a member with a new volume is replaced" replace_volume
    check "the key is read through that member" hello "$(kubectl exec kvstore-1 -- /kvstore get greeting)"
    check "one member may be evicted" 1 "$(evict kvstore-2 | grep -c Success)"
    check "a second member may not" 1 "$(evict kvstore-1 | grep -c "disruption budget")"
}

scenario_upgrade() {
    git archive --prefix released/ "$released" deploy/k8s | tar -x -C "$WORK"
    check_that "the manifests of $released are applied" apply "$WORK/released/deploy/k8s"
    check_that "a key is written" kv put greeting hello
    under_load "deploy/k8s is applied over them" 270 http apply deploy/k8s
    check "the key is still there" hello "$(kv get greeting)"
}

scenario_io_uring() {
    check_that "the overlay is applied" apply deploy/k8s-overlays/io-uring
    check "the nodes use io_uring" io_uring "$(backend)"
    under_load "3, 4 and 3 members" 150 http scale_up_and_down kvstore-peers
}

scenario_tls() {
    check_that "deploy/k8s is applied" apply deploy/k8s
    add_certificate kvstore kvstore-{0,1,2}.kvstore-peers member-{0,1,2}
    under_load "TLS is offered" 270 http apply "$(overlay_of deploy/k8s-overlays/tls \
        "configMapGenerator: [{ name: kvstore-settings, behavior: merge, literals: [TLS_MODE=offer] }]")"
    under_load "TLS is required" 270 https apply deploy/k8s-overlays/tls
    check "plain HTTP is refused" 1 "$(kv get -url http://localhost:8081 greeting 2>&1 | grep -c "speaks TLS")"
}

scenario_tls_wildcard() {
    add_certificate kvstore "*.kvstore-peers.$namespace.svc" member-{0,1,2}
    check_that "the overlay is applied" apply deploy/k8s-overlays/tls-wildcard
    under_load "3, 4 and 3 members" 150 https scale_up_and_down "kvstore-peers.$namespace.svc"
}

is_kept_apart() { [[ $(kubectl get pods -o json) == *"didn't match pod anti-affinity"* ]]; }

scenario_two_machines() {
    # With a smaller request, a machine has CPUs for several members.
    local small='patches:
  - target: { kind: StatefulSet }
    patch: |
      - { op: replace, path: /spec/template/spec/containers/0/resources/requests/cpu, value: 100m }'
    kubectl cordon machine-{3,4} >/dev/null
    kubectl apply -k "$(overlay_of deploy/k8s "$small")" >/dev/null
    check_that "the third member gets no machine, and Kubernetes says why" within 60 is_kept_apart
    kubectl delete statefulset kvstore --cascade=foreground >/dev/null
    check_that "with shared-machines all three run" \
        apply "$(overlay_of deploy/k8s "$small" "components: [deploy/k8s/components/shared-machines]")"
    kubectl uncordon machine-{3,4} >/dev/null
}

[ $# != 0 ] || set -- base upgrade io-uring tls tls-wildcard two-machines
for scenario in "$@"; do
    say "$scenario"
    begin "$scenario"
    "scenario_${scenario//-/_}"
    end
done
finish
