# shellcheck shell=sh
# Rolls back a NixOS system that the agent has neither confirmed nor rolled back in time. A timer runs this, so it needs no agent.
#
#   rollback.sh AGENT_DATA PROFILE RUN REBOOT_COMMAND...
#
# While a switch is unconfirmed, AGENT_DATA/rollback has one line: the previous system, the new one, the timeout in seconds, an ID,
# and whether the machine may reboot.
set -eu
order=$1/rollback profile=$2 run=$3
shift 3

[ -e "$order" ] || exit 0
read -r previous new seconds id may_reboot <"$order"

# The timeout counts from when this boot first saw the file, because the wall clock may jump.
IFS=. read -r now _ </proc/uptime
seen=$run/icefield-rollback-$id
[ -e "$seen" ] || echo "$now" >"$seen"
read -r since <"$seen"
[ $((now - since)) -ge "$seconds" ] || exit 0

echo "$new was not confirmed within $seconds s; rolling back to $previous"
# This keeps the next agent from trying the switch again.
cp "$order" "$order.expired"
sync "$order.expired"
nix-env --profile "$profile" --set "$previous"
# A switch that hangs holds the lock that the next one needs.
systemctl stop icefield-activation.service 2>/dev/null || true
"$previous/bin/switch-to-configuration" boot

status=reboot
if [ "$may_reboot" = false ] || [ "$(readlink -f "$run/booted-system")" != "$new" ]; then
  timeout 600 "$previous/bin/switch-to-configuration" switch && status=0 || status=$?
fi
rm -f "$order"
# Exit code 4 means that the system is active, though some of its units have failed.
case $status in 0 | 4) ;; *) [ "$may_reboot" = false ] || exec "$@" ;; esac
