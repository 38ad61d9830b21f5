#!/usr/bin/env bash
# Five engines on hosts of their own, under work, with faults, lost disks, growth and drains for a minute: ci/steps/36-chaos.sh
set -euo pipefail
if ! unshare --net ip link add bridge0 type bridge 2>/dev/null; then
    echo "this check needs root, and network namespaces with bridges (unshare --net ip link add bridge0 type bridge)" >&2
    exit 1
fi
# Programs without optimisation, on two cores that others use too.
LONGEST=30 CLUSTER_PROFILE=dev SIZE=2 exec "$(dirname "$0")/../../scripts/chaos.sh" 60
