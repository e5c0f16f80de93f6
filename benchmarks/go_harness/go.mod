module penstock/benchmarks/harness

go 1.27
