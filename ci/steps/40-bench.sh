#!/usr/bin/env bash
# Runs every case of the benchmarks briefly and checks that the rows are whole: ci/steps/40-bench.sh  (two minutes once built)
set -euo pipefail
cd "$(dirname "$0")/../.."
BENCH_PROFILE=dev scripts/bench-smoke.sh
DAOS_PROGRAMS=$(scripts/build.sh dev)
export DAOS_PROGRAMS
bench/handover.py --files 2000 --homes 6 --runs 1
bench/epochs.py --files 500 --known 500 --pause 0 --runs 1
bench/storm.py --clients 1000
