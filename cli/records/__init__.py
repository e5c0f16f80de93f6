"""The commands that write and read records: `penstock produce`, `consume`, `schema` and `transaction`."""
