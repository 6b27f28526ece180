package wit

// This file has timestamps, dates and UUIDs, and the text of those and of decimals.

import (
	"encoding"
	"errors"
	"reflect"
	"strconv"
	"time"
)

const (
	secondsPerDay = 24 * 60 * 60
	// The years 0001 to 9999, in seconds since 1970.
	secondsFirst, secondsLast = -62135596800, 253402300799
	hexDigits                 = "0123456789abcdef"
)

// everydayTypes describes the kinds from kindTimestamp on.
var everydayTypes = [...]struct{ name, form string }{
	{"timestamp", `such as "2027-01-01T10:00:00Z", with an offset and in the years 0001 to 9999`},
	{"date", `such as "2027-01-31", in the years 0001 to 9999`},
	{"decimal", `such as "-12.50", of at most 100 digits`},
	{"uuid", `such as "123e4567-e89b-12d3-a456-426614174000"`},
}

func (k kind) isEveryday() bool { return k >= kindTimestamp }

func (k kind) expected() string {
	return everydayTypes[k-kindTimestamp].name + " (" + everydayTypes[k-kindTimestamp].form + ")"
}

func (k kind) parseError(ok bool, text string) error {
	if ok {
		return nil
	}
	return errors.New("expected " + k.expected() + ", found " + quoted(text))
}

// Date is a day of the years 0001 to 9999. It converts to and from a civil.Date: wit.Date(day).
type Date struct {
	Year  int
	Month time.Month
	Day   int
}

// DateOf returns the day of a time in that time's location.
func DateOf(t time.Time) (d Date) {
	d.Year, d.Month, d.Day = t.Date()
	return d
}

// ParseDate reads a date such as 2027-01-31.
func ParseDate(text string) (Date, error) {
	d := dateFrom(text)
	return d, kindDate.parseError(d.isValid(), text)
}

// dateFrom returns a date that does not exist unless the text has the right form.
func dateFrom(text string) Date {
	if len(text) != 10 || text[4] != '-' || text[7] != '-' {
		return Date{}
	}
	return Date{numberOf(text[:4]), time.Month(numberOf(text[5:7])), numberOf(text[8:])}
}

// In returns the start of the day in a location.
func (d Date) In(location *time.Location) time.Time {
	return time.Date(d.Year, d.Month, d.Day, 0, 0, 0, 0, location)
}

// AddDays returns a later day, or an earlier one if days is negative.
func (d Date) AddDays(days int) Date { return DateOf(d.In(time.UTC).AddDate(0, 0, days)) }

// Compare returns -1 if d is before other, 0 if they are equal, and 1 if it is after.
func (d Date) Compare(other Date) int { return d.In(time.UTC).Compare(other.In(time.UTC)) }

func (d Date) String() string {
	if !d.isValid() {
		return strconv.Itoa(d.Year) + "-" + strconv.Itoa(int(d.Month)) + "-" + strconv.Itoa(d.Day)
	}
	return string(d.appendTo(nil))
}

// MarshalText implements [encoding.TextMarshaler].
func (d Date) MarshalText() ([]byte, error) {
	return []byte(d.String()), kindDate.parseError(d.isValid(), d.String())
}

// UnmarshalText implements [encoding.TextUnmarshaler].
func (d *Date) UnmarshalText(text []byte) (err error) {
	*d, err = ParseDate(string(text))
	return err
}

func (d Date) exists() bool {
	return d.Year >= 0 && 1 <= d.Month && d.Month <= 12 && 1 <= d.Day && (d.Day <= 28 || DateOf(d.In(time.UTC)) == d)
}

func (d Date) isValid() bool { return 1 <= d.Year && d.Year <= 9999 && d.exists() }

func (d Date) appendTo(to []byte) []byte {
	to = append(appendPair(appendPair(to, d.Year/100), d.Year%100), '-')
	return appendPair(append(appendPair(to, int(d.Month)), '-'), d.Day)
}

func appendPair(to []byte, number int) []byte {
	return append(to, byte('0'+number/10), byte('0'+number%10))
}

// numberOf returns the value of a few digits, or -1.
func numberOf(digits string) (number int) {
	for at := range len(digits) {
		if !isDigit(digits[at]) {
			return -1
		}
		number = 10*number + int(digits[at]-'0')
	}
	return number
}

// minutesOf returns the minutes of a text such as 23:59, or -1.
func minutesOf(text string) int {
	hour, minute := numberOf(text[:2]), numberOf(text[3:])
	if text[2] != ':' || hour < 0 || hour > 23 || minute < 0 || minute > 59 {
		return -1
	}
	return 60*hour + minute
}

func isTimestamp(t time.Time) bool { return secondsFirst <= t.Unix() && t.Unix() <= secondsLast }

// parseTimestamp reads RFC 3339, which time.Parse does not follow exactly.
func parseTimestamp(text string) (t time.Time, ok bool) {
	if len(text) < 20 || text[10] != 'T' && text[10] != 't' && text[10] != ' ' || text[16] != ':' {
		return t, false
	}
	day, minutes, second := dateFrom(text[:10]), minutesOf(text[11:16]), numberOf(text[17:19])
	ok = day.exists() && minutes >= 0 && 0 <= second && second <= 59
	zone, micros := text[19:], 0
	if zone[0] == '.' {
		end := 1
		for unit := 100_000; end < len(zone) && isDigit(zone[end]); end, unit = end+1, unit/10 {
			micros += unit * int(zone[end]-'0')
		}
		zone, ok = zone[end:], ok && 1 < end && end <= 10
	}
	switch hasOffset := len(zone) == 6 && minutesOf(zone[1:]) >= 0; {
	case hasOffset && zone[0] == '+':
		minutes -= minutesOf(zone[1:])
	case hasOffset && zone[0] == '-':
		minutes += minutesOf(zone[1:])
	case zone != "Z" && zone != "z":
		return t, false
	}
	t = time.Date(day.Year, day.Month, day.Day, 0, minutes, second, 1000*micros, time.UTC)
	return t, ok && isTimestamp(t)
}

func appendTimestamp(to []byte, t time.Time) []byte {
	t = t.UTC()
	hour, minute, second := t.Clock()
	to = appendPair(append(DateOf(t).appendTo(to), 'T'), hour)
	to = appendPair(append(appendPair(append(to, ':'), minute), ':'), second)
	if micros := t.Nanosecond() / 1000; micros > 0 {
		to = appendPair(appendPair(appendPair(append(to, '.'), micros/10_000), micros/100%100), micros%100)
		if micros%1000 == 0 {
			to = to[:len(to)-3]
		}
	}
	return append(to, 'Z')
}

// UUID is a universally unique identifier. Any other [16]byte with the name UUID also serves, as that of google/uuid.
type UUID [16]byte

// ParseUUID reads a UUID of the form 123e4567-e89b-12d3-a456-426614174000, in either case.
func ParseUUID(text string) (id UUID, _ error) {
	ok, at := len(text) == 36, 0
	for index := 0; ok && index < len(id); index++ {
		if followsHyphen(index) {
			ok = text[at] == '-'
			at++
		}
		high, low := hexValue(text[at]), hexValue(text[at+1])
		id[index], ok, at = high<<4|low, ok && high|low < 16, at+2
	}
	return id, kindUUID.parseError(ok, text)
}

func followsHyphen(index int) bool { return 4 <= index && index <= 10 && index%2 == 0 }

// hexValue returns the value of a hexadecimal digit, or 16.
func hexValue(c byte) byte {
	if isDigit(c) {
		return c - '0'
	} else if lower := c | 0x20; 'a' <= lower && lower <= 'f' {
		return lower - 'a' + 10
	}
	return 16
}

func (id UUID) String() string { return string(id.appendTo(nil)) }

// MarshalText implements [encoding.TextMarshaler].
func (id UUID) MarshalText() ([]byte, error) { return id.appendTo(nil), nil }

// UnmarshalText implements [encoding.TextUnmarshaler].
func (id *UUID) UnmarshalText(text []byte) (err error) {
	*id, err = ParseUUID(string(text))
	return err
}

func (id UUID) appendTo(to []byte) []byte {
	for index, b := range id {
		if followsHyphen(index) {
			to = append(to, '-')
		}
		to = append(to, hexDigits[b>>4], hexDigits[b&15])
	}
	return to
}

// foreignDecimal is a pointer to the type of shopspring/decimal.
type foreignDecimal interface {
	encoding.TextUnmarshaler
	Exponent() int32
	StringFixed(places int32) string
}

// everydayKind returns the kind of a timestamp, date, decimal or UUID, and kindNone for other types. A type that can be a
// record stays one, since rows may have it: civil.Date is an example.
func everydayKind(t reflect.Type) kind {
	switch {
	case t == reflect.TypeFor[time.Time]():
		return kindTimestamp
	case t == reflect.TypeFor[Date]():
		return kindDate
	case t == reflect.TypeFor[Decimal]():
		return kindDecimal
	case t.Kind() == reflect.Array && t.Name() == "UUID" && t.ConvertibleTo(reflect.TypeFor[UUID]()):
		return kindUUID
	case t.Kind() == reflect.Struct && t.Name() == "Decimal" && t.NumField() > 0:
		if _, ok := reflect.New(t).Interface().(foreignDecimal); ok && !t.Field(0).IsExported() && t.Field(0).Tag == "" {
			return kindDecimal
		}
	}
	return kindNone
}

// addressOf returns a pointer to a variable, or to a copy of another value.
func addressOf(v reflect.Value) reflect.Value {
	if v.CanAddr() {
		return v.Addr()
	}
	pointer := reflect.New(v.Type())
	pointer.Elem().Set(v)
	return pointer
}

// everydayValue checks a value, and returns it as a *time.Time, *Date, *Decimal or *UUID.
func (p *plan) everydayValue(v reflect.Value) (value any, _ *problem) {
	if p.kind == kindUUID {
		return (*UUID)(addressOf(v).Elem().Bytes()), nil
	}
	var found string
	switch value := addressOf(v).Interface().(type) {
	case *time.Time:
		if isTimestamp(*value) {
			return value, nil
		}
		found = "the year " + strconv.Itoa(value.UTC().Year())
	case *Date:
		if value.isValid() {
			return value, nil
		}
		found = value.String()
	case *Decimal:
		found = value.String()
	case foreignDecimal:
		if exponent := value.Exponent(); exponent < -decimalDigitsMax || exponent > decimalDigitsMax {
			found = "the exponent " + strconv.Itoa(int(exponent))
		} else {
			found = value.StringFixed(max(-exponent, 0))
		}
	}
	if number, err := ParseDecimal(found); p.kind == kindDecimal && err == nil {
		return &number, nil
	}
	return nil, &problem{message: "expected " + p.kind.expected() + ", found " + shortened(found)}
}

func (p *plan) encodeEveryday(to []byte, v reflect.Value) ([]byte, *problem) {
	value, failed := p.everydayValue(v)
	switch to = append(to, '"'); value := value.(type) {
	case *time.Time:
		to = appendTimestamp(to, *value)
	case *Date:
		to = value.appendTo(to)
	case *Decimal:
		to = append(to, value.String()...)
	case *UUID:
		to = value.appendTo(to)
	}
	return append(to, '"'), failed
}

// setEveryday sets v from a text, and reports whether that is a value of the type.
func (p *plan) setEveryday(text []byte, v reflect.Value) (ok bool) {
	if p.kind == kindUUID {
		return (*UUID)(v.Bytes()).UnmarshalText(text) == nil
	}
	switch value := v.Addr().Interface().(type) {
	case *time.Time:
		*value, ok = parseTimestamp(string(text))
	case *Date:
		ok = value.UnmarshalText(text) == nil
	case *Decimal:
		ok = value.UnmarshalText(text) == nil
	case foreignDecimal:
		ok = isDecimal(string(text)) && value.UnmarshalText(text) == nil
	}
	return ok
}

func (p *plan) appendEverydayKey(to []byte, v reflect.Value) ([]byte, *problem) {
	value, failed := p.everydayValue(v)
	switch value := value.(type) {
	case *time.Time:
		to = appendBigEndian(to, uint64(value.UnixMicro())^signBit)
	case *Date:
		to = appendBigEndian(to, uint64(value.In(time.UTC).Unix()/secondsPerDay)^signBit)
	case *Decimal:
		to = value.appendKey(to)
	case *UUID:
		to = append(to, value[:]...)
	}
	return to, failed
}

func (p *plan) readEverydayKey(data []byte, v reflect.Value) (rest []byte, ok bool) {
	if rest, ok = p.skipKey(data); !ok {
		return nil, false
	}
	switch p.kind {
	case kindTimestamp:
		t := time.UnixMicro(int64(readBigEndian(data) ^ signBit)).UTC()
		*v.Addr().Interface().(*time.Time), ok = t, isTimestamp(t)
	case kindDate:
		days := int64(readBigEndian(data) ^ signBit)
		*v.Addr().Interface().(*Date) = DateOf(time.Unix(days*secondsPerDay, 0).UTC())
		ok = secondsFirst/secondsPerDay <= days && days <= secondsLast/secondsPerDay
	case kindDecimal:
		ok = p.setEveryday([]byte(decimalOfKey(data[:len(data)-len(rest)])), v)
	default:
		copy(v.Bytes(), data)
	}
	return rest, ok
}
