module example.com/tally

go 1.24

require (
	github.com/google/uuid v1.6.0
	github.com/shopspring/decimal v1.4.0
	statehouse.invalid/sdk v0.0.0
)

replace statehouse.invalid/sdk => ./statehouse
