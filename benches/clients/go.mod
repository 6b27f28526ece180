module statehouse.invalid/load

go 1.24

require statehouse.invalid/sdk v0.0.0

replace statehouse.invalid/sdk => ../../sdk/go
