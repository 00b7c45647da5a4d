# The commands of transcripts that are the same for all runners.
# $NODE is the address of this machine. $NEIGHBOR is that of another one on its network, which also has the registry.
# shellcheck shell=sh
export ICEFIELD_REGISTRY_MIRROR="http://$NEIGHBOR:5000"

# Runs a command on the other machine.
outside() {
  # shellcheck disable=SC2029
  ssh "$NEIGHBOR" "$@"
}
