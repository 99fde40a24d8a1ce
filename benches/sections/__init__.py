"""One module for each section of the benchmarks. run.py runs them."""
