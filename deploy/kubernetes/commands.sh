#!/usr/bin/env bash
# The commands of ./dev for Kubernetes, and its test lane. ./dev sources this file.
#
# These commands use only a cluster that they have created, with its own kubeconfig. They never read the user's
# kubeconfig.
# shellcheck disable=SC2154

# The provider of the cluster (kind, minikube or local), its kubeconfig, and the images.
k8="$root/.k8"
k8_name=mks-dev
kube_local="$root/deploy/kubernetes/kube-local"
export KUBE_LOCAL_TOOLS="$tools/kubernetes" KUBE_LOCAL_DIR="${KUBE_LOCAL_DIR:-$k8}"

k8_runs() { [ -s "$k8/provider" ]; }

# Runs a command that uses the cluster.
in_k8() {
  k8_runs || die "there is no Kubernetes cluster; create one with: ./dev k8-init"
  if [ "$(<"$k8/provider")" = local ]; then "$kube_local" exec "$@"; else KUBECONFIG="$k8/kubeconfig" "$@"; fi
}

k8_provider() {
  local lack
  if have kind && docker info >/dev/null 2>&1; then echo kind
  elif have minikube; then echo minikube
  elif lack=$("$kube_local" check 2>&1); then echo local
  else die "no Kubernetes cluster can start here. Install kind and Docker, or minikube. The built-in one says: $lack"
  fi
}

# Builds the operator in the profile $1: dev or release.
build_operator() {
  step "building the operator ($1)"
  bounded "$build_timeout" cargo build --locked -p mks-operator --profile "$1" || die "the build failed; see above"
}

# Packs the images of the binaries in the profile dev into the directory $1.
pack_k8_images() {
  need_package_tools
  deploy/package "${MKS_BIN:-$(built_in dev)/mks}" "$1" image >/dev/null
  deploy/package "$(built_in dev)/mks-operator" "$1" image >/dev/null
}

# Waits until the sample store matches its spec, and prints each change of its status.
await_store() {
  local wanted observed state last='' begin=$SECONDS
  local fields='{.metadata.generation}|{.status.observedGeneration}|{.status.phase}: {.status.message}'
  while ((SECONDS - begin < 900)); do
    IFS='|' read -r wanted observed state <<<"$(in_k8 kubectl get mykeystore store -o "jsonpath=$fields")"
    [ -n "$wanted" ] || die "there is no sample store; create it with: ./dev k8-r"
    if [ "$wanted" = "$observed" ] && [ "$state" != "$last" ]; then
      note "$state"
      [[ $state != Available:* ]] || return 0
      [[ $state != ScaleRefused:* ]] || die "the store keeps its nodes"
      last=$state
    fi
    sleep 1
  done
  die "the store is not ready after 15 minutes; see: ./dev k8 kubectl describe mks store"
}

cmd_k8_init() {
  local provider
  provider=$(k8_provider)
  [ "$provider" = local ] || have kubectl || die "kubectl is missing; install it beside $provider"
  cmd_k8_down
  mkdir -p "$k8"
  echo "$provider" >"$k8/provider"
  step "creating the cluster $k8_name with $provider"
  case $provider in
    kind) in_k8 kind create cluster --name "$k8_name" ;;
    minikube) in_k8 minikube start --profile "$k8_name" ;;
    local) "$kube_local" up ;;
  esac
  cmd_k8_r
}

cmd_k8_operator() {
  local image
  k8_runs || in_k8
  need_toolchain
  [ -n "${MKS_BIN:-}" ] || build_mks dev
  build_operator dev
  pack_k8_images "$k8/images"
  step "loading the images, and starting the operator"
  for image in "$k8"/images/*.tar; do
    case $(<"$k8/provider") in
      kind) in_k8 kind load image-archive --name "$k8_name" "$image" ;;
      minikube) in_k8 minikube image load --profile "$k8_name" "$image" ;;
      local) "$kube_local" load-image "$image" ;;
    esac
  done
  in_k8 kubectl apply -f deploy/kubernetes/operator.yaml >/dev/null
  in_k8 kubectl -n mks-system rollout restart deployment/mks-operator >/dev/null
  in_k8 kubectl -n mks-system rollout status deployment/mks-operator --timeout 5m
}

cmd_k8_r() {
  cmd_k8_operator
  step "replacing the sample store with an empty one"
  in_k8 kubectl delete --ignore-not-found -f deploy/kubernetes/sample.yaml
  in_k8 kubectl delete persistentvolumeclaims,secrets --selector cache.andrewdelph.com/store=store >/dev/null
  in_k8 kubectl apply -f deploy/kubernetes/sample.yaml
  await_store
  cat <<NEXT

The store is up. Try:
  ./dev k8 mks put greeting hi && ./dev k8 mks get greeting
  ./dev k8 kubectl get mks,pods
  ./dev k8-e2e, ./dev scale 7, ./dev k8!
NEXT
}

cmd_k8() {
  case ${1:-} in
    '') if k8_runs; then in_k8 kubectl get mykeystores,pods -o wide; else cmd_k8_init; fi ;;
    kubectl) in_k8 "$@" ;;
    mks) in_k8 kubectl exec -i service/store -- "$@" ;;
    *) die "k8 has no option $1; see ./dev help" ;;
  esac
}

cmd_k8_down() {
  k8_runs || return 0
  step "deleting the cluster $k8_name with its data"
  case $(<"$k8/provider") in
    kind) in_k8 kind delete cluster --name "$k8_name" ;;
    minikube) in_k8 minikube delete --profile "$k8_name" ;;
    local) "$kube_local" down ;;
  esac
  rm -rf "$k8"
}

# The load of deploy/compose/k6.js, through the Service.
cmd_k8_e2e() {
  cmd_k8 mks --addr store:7400 bench --client unary --rate 1100 --reads 0.909 --value-size 13 --keys 1000 --fill \
    --pids none --duration "${1:-1m}"
}

scale_store() {
  in_k8 kubectl scale mykeystore store --replicas "$1"
  await_store
}

# --- the lane --------------------------------------------------------------------------------------------------------

# Gives the cluster the images of the last release whose stores were open by default, and the tests its manifests.
load_open_release() {
  local release=3784bd7 program binary
  local -A given=([mks]=${MKS_OLD_BIN:-} [mks-operator]=${MKS_OLD_OPERATOR:-})
  check_revision $release
  for program in mks mks-operator; do
    binary=${given[$program]}
    [ -n "$binary" ] || { build_release $release dev $program; binary=$(cached_binary $release dev $program); }
    deploy/package "$binary" "$KUBE_LOCAL_DIR/released" image >/dev/null
  done
  git show $release:deploy/kubernetes/operator.yaml >"$KUBE_LOCAL_DIR/released/operator.yaml"
  "$kube_local" load-image "$KUBE_LOCAL_DIR"/released/*.tar
}

# Runs the tests of the filterset $2, with logs in $1. Those of the binary `cluster` get a cluster of their own.
run_kubernetes_tests() (
  local lack image on_cluster='binary_id(mks-operator::cluster)'
  run_tests "$1/rust" operator "($2) - $on_cluster"
  has_tests operator "($2) & $on_cluster" || return 0
  lack=$("$kube_local" check 2>&1) || { echo "SKIPPED tests on a Kubernetes cluster: $lack" >"$1/cluster.err"; return 0; }
  KUBE_LOCAL_DIR=$(mktemp -d)
  trap '"$kube_local" down; rm -rf "$KUBE_LOCAL_DIR"' EXIT
  pack_k8_images "$KUBE_LOCAL_DIR"
  image=$(echo "$KUBE_LOCAL_DIR"/mks-[0-9]*.tar)
  skopeo copy --quiet "docker-archive:$image" "docker-archive:$KUBE_LOCAL_DIR/next.tar:localhost/mks:next"
  "$kube_local" up
  "$kube_local" load-image "$KUBE_LOCAL_DIR"/*.tar
  if [[ ${test_options[*]} == *ignored* ]] && has_tests operator "($2) & $on_cluster & test(/^upgrade::/)"; then
    load_open_release
  fi
  # shellcheck disable=SC2034
  test_wrapper=("$kube_local" exec)
  run_tests "$1/cluster" operator "($2) & $on_cluster"
)
