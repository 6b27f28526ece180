module example.com/tally

go 1.24

require (
	github.com/google/uuid v1.6.0
	github.com/samber/lo v1.51.0
	github.com/shopspring/decimal v1.4.0
	google.golang.org/protobuf v1.36.6
	gopkg.in/yaml.v3 v3.0.1
)

require golang.org/x/text v0.22.0 // indirect
