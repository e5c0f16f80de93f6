module penstock/benchmarks/harness

go 1.26.0
