package guest

import (
	"bytes"
	"errors"
	"reflect"
	"strconv"

	"statehouse.invalid/sdk/wit"
)

// shownKeyBytesMax limits a key in messages.
const shownKeyBytesMax = 200

// WithVersion returns a table in its next version. convert makes a value from one of the former version, and fails by
// returning an error or by panicking. Use only the table of the last version, and keep all versions.
//
//	var accountsV1 = guest.NewTable[string, int64]("accounts")
//	var accounts = guest.WithVersion(accountsV1, 2, func(cents int64) (Account, error) {
//		return Account{Cents: cents, Currency: "EUR"}, nil
//	})
//
// Rows are converted when they are read, and after an upgrade in the background.
func WithVersion[K, Old, New any](former Table[K, Old], version uint32, convert func(Old) (New, error)) Table[K, New] {
	next := &tableVersion{table: former.table, value: reflect.TypeFor[New](), number: version, former: former.version}
	next.convert = func(json []byte) (_ []byte, err error) {
		var old Old
		if err := wit.Unmarshal(json, &old, wit.Stored); err != nil {
			return nil, errors.New("version " + formatVersion(version-1) + ": " + err.Error())
		}
		defer func() {
			if reason := recover(); reason != nil {
				err = panicError(reason)
			}
			if err != nil {
				err = errors.New("from version " + formatVersion(version-1) + " to " + formatVersion(version) + ": " + err.Error())
			}
		}()
		value, err := convert(old)
		if err != nil {
			return nil, err
		}
		return wit.Append(nil, "value", reflect.ValueOf(&value).Elem())
	}
	machine.versions = append(machine.versions, next)
	machine.handleMigration = handleMigration
	enableIndexing()
	if !machine.isRunning() {
		former.table.latest = next
	}
	return Table[K, New]{&typedTable[K, New]{table: former.table, version: next}}
}

// tableVersion is a version of a table. Nil stands for version 1.
type tableVersion struct {
	table  *table
	value  reflect.Type
	number uint32
	former *tableVersion
	// convert makes the JSON of this version from that of the former one. Every step passes through JSON, so that a value
	// does not depend on when its row was converted.
	convert func(json []byte) ([]byte, error)
}

func (v *tableVersion) version() uint32 {
	if v == nil {
		return 1
	}
	return v.number
}

func formatVersion(version uint32) string { return strconv.FormatUint(uint64(version), 10) }

// appendTag appends the bytes with which a row of this version begins.
func (v *tableVersion) appendTag(to []byte) []byte {
	if v == nil {
		return to
	}
	return append(strconv.AppendUint(append(to, 'v'), uint64(v.number), 10), ':')
}

func isTagged(row []byte) bool { return len(row) > 0 && row[0] == 'v' }

// read returns the JSON of a stored row in this version.
func (v *tableVersion) read(row []byte) ([]byte, error) {
	if !isTagged(row) {
		return v.convertFrom(1, row)
	}
	digits, json, found := bytes.Cut(row[1:], []byte{':'})
	version, err := strconv.ParseUint(string(digits), 10, 32)
	if !found || err != nil || version < 2 || digits[0] == '0' {
		return nil, errors.New("the row begins with neither JSON nor a version such as v2:")
	}
	if uint32(version) > v.version() {
		return nil, errors.New("the row has version " + string(digits) + ", but this module knows only versions up to " +
			formatVersion(v.version()) + ": upgrade the machine again, or return to the former rows with " +
			"`statehouse machine rollback --state`")
	}
	return v.convertFrom(uint32(version), json)
}

func (v *tableVersion) convertFrom(version uint32, json []byte) ([]byte, error) {
	if version == v.version() {
		return json, nil
	}
	json, err := v.former.convertFrom(version, json)
	if err != nil {
		return nil, err
	}
	return v.convert(json)
}

func panicError(reason any) error {
	switch reason := reason.(type) {
	case error:
		return errors.New("panic: " + reason.Error())
	case string:
		return errors.New("panic: " + reason)
	default:
		return errors.New("panic with a " + reflect.TypeOf(reason).String())
	}
}

// showKey returns a row's key in the store as JSON, or in hexadecimal if it has another type.
func (t *table) showKey(stored []byte) string {
	if key, err := t.decodeKey(stored); err == nil {
		if json, err := wit.Append(nil, "key", key); err == nil {
			return shorten(string(json), shownKeyBytesMax)
		}
	}
	const digits = "0123456789abcdef"
	text := []byte("0x")
	for _, b := range stored[len(t.prefix):] {
		text = append(text, digits[b>>4], digits[b&15])
	}
	return shorten(string(text), shownKeyBytesMax)
}

func checkVersions() (problems []error) {
	last := map[string]uint32{}
	for _, v := range machine.versions {
		err := wit.Check(v.value)
		if former := v.former.version(); v.number != former+1 {
			err = errors.New("the version after " + formatVersion(former) + " is " + formatVersion(former+1))
		} else if v.number <= last[v.table.name] {
			err = errors.New("the version is declared twice")
		}
		last[v.table.name] = v.number
		if err != nil {
			problems = append(problems,
				errors.New("table "+strconv.Quote(v.table.name)+", version "+formatVersion(v.number)+": "+err.Error()))
		}
	}
	return problems
}
