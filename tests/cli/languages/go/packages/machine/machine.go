// Package machine uses popular packages and time zones. A command is a word and its argument.
package machine

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/samber/lo"
	"github.com/shopspring/decimal"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"gopkg.in/yaml.v3"

	types "example.com/tally/gen/statehouse_machine_types"
	witTypes "example.com/tally/gen/wit/types"
)

type Answer = witTypes.Result[[]byte, types.Refusal]

// Zones can be loaded while the package is initialized.
var berlin = lo.Must(time.LoadLocation("Europe/Berlin"))

func Apply(_ types.Context, input types.Input) Answer {
	if input.Tag() != types.Input_Command {
		return witTypes.Ok[[]byte, types.Refusal](nil)
	}
	return Query(types.View{}, input.Command())
}

func Query(_ types.View, request []byte) Answer {
	word, argument, _ := strings.Cut(string(request), " ")
	return witTypes.Ok[[]byte, types.Refusal](fmt.Append(nil, run(word, argument)))
}

func run(word, argument string) any {
	switch word {
	case "uuid":
		first, second := uuid.New(), uuid.New()
		return fmt.Sprint(first.Version(), first != second, uuid.NewSHA1(uuid.NameSpaceDNS, []byte(argument)))
	case "decimal":
		return decimal.RequireFromString(argument).Mul(decimal.NewFromInt(3)).StringFixed(2)
	case "yaml":
		var value any
		lo.Must0(yaml.Unmarshal([]byte(argument), &value))
		return string(lo.Must(json.Marshal(value)))
	case "protobuf":
		encoded := lo.Must(proto.Marshal(durationpb.New(lo.Must(time.ParseDuration(argument)))))
		var decoded durationpb.Duration
		lo.Must0(proto.Unmarshal(encoded, &decoded))
		return fmt.Sprintf("%x %s", encoded, decoded.AsDuration())
	case "lo":
		return lo.Chunk(lo.Uniq(strings.Fields(argument)), 2)
	case "berlin":
		return lo.Must(time.Parse(time.RFC3339, argument)).In(berlin).Format("15:04 MST")
	case "zone":
		zone, err := time.LoadLocation(argument)
		if err != nil {
			return err
		}
		return time.Date(2024, 7, 1, 12, 0, 0, 0, zone).Format(time.RFC3339)
	}
	return "unknown"
}
