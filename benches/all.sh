#!/usr/bin/env bash
# Measures narun and its peers, and writes docs/reference/benchmarks.md and its chart. Needs root, an otherwise idle
# machine, about 80 minutes on two cores, and 25 GiB in TMPDIR. `--help` lists the options and the sections.
#
#   benches/all.sh                  all sections
#   benches/all.sh jobs nomad       these sections again; the page keeps the other results of the same binary
#   benches/all.sh --smoke          tests the benchmarks with tiny sizes, and does not write to docs/
#
# The script builds narun with the `dist` profile, and the simulator's test program. To build nothing, name the binary
# in NARUN, and the test program in NETSIM; only the section `simulator` needs NETSIM. PROFILE names the binary's Cargo
# profile for the page; the default is the name of its directory.

set -euo pipefail
[[ -z ${NARUN-} ]] || NARUN=$(realpath -e "$NARUN")
[[ -z ${NETSIM-} ]] || NETSIM=$(realpath -e "$NETSIM")
cd "$(dirname "$0")/.."

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# Peers from conda-forge and PyPI are installed below the target directory.
export PATH=$target/restic/bin:$target/nomad/bin:$PATH:/usr/sbin
export PYTHONPATH=$PWD/benches:$target/bench-python PYTHONDONTWRITEBYTECODE=1
exec /usr/bin/python3 benches/run.py --target "$target" "$@"
