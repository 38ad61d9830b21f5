#!/usr/bin/env bash
# Cargo calls rustc through this in the dev build of scripts/build.sh: scripts/rustc-wrapper.sh RUSTC ARGUMENT ...
#
# Optimising a test binary takes five times as long as compiling it, and most run for a second either way. So only those that
# compute much are optimised, and no benchmark program is. Cargo's profiles can say that of a package, but not of single targets.
[[ " $* " = *" --test "* || ($CARGO_PKG_NAME = daos-bench && -n $CARGO_BIN_NAME) ]] || exec "$@"
case $CARGO_PKG_NAME/$CARGO_CRATE_NAME in
daos-drives/layer | daos-dsr-service/copies | daos-sim/replicas) exec "$@" ;;
daos-bench/pauses | daos-umem/crash | daos-umem/damage | daos-umem/pmem | daos-vos/*) exec "$@" ;;
*) exec "$@" -C opt-level=0 ;;
esac
