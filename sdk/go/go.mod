module statehouse.invalid/sdk

go 1.24
