package wit

// Decimals compute on their digits, because math/big would add fmt and os to every machine.

import (
	"cmp"
	"strconv"
	"strings"
)

const decimalDigitsMax = 100

// The first byte of a decimal's key.
const keyNegative, keyZero, keyPositive = 1, 2, 3

// Decimal is an exact number that keeps its places, such as 12.50. The zero value is 0. A value of more than 100 digits
// cannot be stored or sent. The type of shopspring/decimal also serves, and has more operations.
type Decimal struct {
	// This forbids ==, for which 1.5 and 1.50 would differ.
	_    [0]func()
	text string
}

// ParseDecimal reads a number such as -12.50, without an exponent or leading zeros.
func ParseDecimal(text string) (Decimal, error) {
	if !isDecimal(text) {
		return Decimal{}, kindDecimal.parseError(false, text)
	}
	if text[0] == '-' && (Decimal{text: text}).Sign() == 0 {
		text = text[1:]
	}
	return Decimal{text: text}, nil
}

func isDecimal(text string) bool {
	if text != "" && text[0] == '-' {
		text = text[1:]
	}
	digits := len(text)
	for at := range len(text) {
		if text[at] == '.' && digits == len(text) && 0 < at && at < len(text)-1 {
			digits--
		} else if !isDigit(text[at]) {
			return false
		}
	}
	return 0 < digits && digits <= decimalDigitsMax && (text[0] != '0' || len(text) == 1 || text[1] == '.')
}

// NewDecimal returns a number of units of the last place: NewDecimal(1250, 2) is 12.50.
func NewDecimal(units int64, places uint8) Decimal {
	return decimalOf(units < 0, strings.TrimPrefix(strconv.FormatInt(units, 10), "-"), int(places))
}

func decimalOf(isNegative bool, digits string, places int) Decimal {
	digits = strings.TrimLeft(digits, "0")
	text := zeros(places+1-len(digits)) + digits
	if places > 0 {
		text = text[:len(text)-places] + "." + text[len(text)-places:]
	}
	if isNegative && digits != "" {
		text = "-" + text
	}
	return Decimal{text: text}
}

func zeros(count int) string { return strings.Repeat("0", max(count, 0)) }

// digits returns the digits without the sign and the point, and how many of them follow the point.
func (d Decimal) digits() (digits string, places int) {
	whole, fraction, _ := strings.Cut(strings.TrimPrefix(d.String(), "-"), ".")
	return whole + fraction, len(fraction)
}

func (d Decimal) String() string { return cmp.Or(d.text, "0") }

// MarshalText implements [encoding.TextMarshaler].
func (d Decimal) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText implements [encoding.TextUnmarshaler].
func (d *Decimal) UnmarshalText(text []byte) (err error) {
	*d, err = ParseDecimal(string(text))
	return err
}

// Sign returns -1, 0 or 1.
func (d Decimal) Sign() int {
	sign := 1
	for at := range len(d.text) {
		if c := d.text[at]; c == '-' {
			sign = -1
		} else if c > '0' {
			return sign
		}
	}
	return 0
}

// Cmp returns -1 if d is less than other, 0 if they are equal, and 1 if it is greater.
func (d Decimal) Cmp(other Decimal) int { return d.Sub(other).Sign() }

// Neg returns -d.
func (d Decimal) Neg() Decimal {
	digits, places := d.digits()
	return decimalOf(d.Sign() > 0, digits, places)
}

// Add returns d + other, with as many places as the longer one.
func (d Decimal) Add(other Decimal) Decimal {
	a, placesA := d.digits()
	b, placesB := other.digits()
	a, b = a+zeros(placesB-placesA), b+zeros(placesA-placesB)
	a, b = zeros(len(b)-len(a))+a, zeros(len(a)-len(b))+b
	if a < b {
		a, b, d, other = b, a, other, d
	}
	columns, sign := make([]int, len(a)+1), d.Sign()*other.Sign()
	for at := range len(a) {
		columns[at+1] = int(a[at]-'0') + sign*int(b[at]-'0')
	}
	return decimalOf(d.Sign() < 0, carried(columns), max(placesA, placesB))
}

// Sub returns d - other, with as many places as the longer one.
func (d Decimal) Sub(other Decimal) Decimal { return d.Add(other.Neg()) }

// Mul returns d * other, with the places of both.
func (d Decimal) Mul(other Decimal) Decimal {
	a, placesA := d.digits()
	b, placesB := other.digits()
	columns := make([]int, len(a)+len(b))
	for i := range len(a) {
		for j := range len(b) {
			columns[i+j+1] += int(a[i]-'0') * int(b[j]-'0')
		}
	}
	return decimalOf(d.Sign()*other.Sign() < 0, carried(columns), placesA+placesB)
}

// Round returns d with exactly this many places. A half is rounded away from zero.
func (d Decimal) Round(places uint8) Decimal {
	digits, present := d.Add(decimalOf(d.Sign() < 0, "5", int(places)+1)).digits()
	return decimalOf(d.Sign() < 0, digits[:len(digits)-present+int(places)], int(places))
}

// carried returns the digits of a sum that is not negative, from its columns of -9 or more.
func carried(columns []int) string {
	digits, carry := make([]byte, len(columns)), 0
	for at := len(columns) - 1; at >= 0; at-- {
		borrowed := columns[at] + carry + 10
		digits[at], carry = byte('0'+borrowed%10), borrowed/10-1
	}
	return string(digits)
}

func (d Decimal) appendKey(to []byte) []byte {
	digits, places := d.digits()
	if digits = strings.TrimLeft(digits, "0"); digits == "" {
		return append(to, keyZero)
	}
	start := len(to)
	to = append(append(append(to, keyPositive, byte(len(digits)-places+128)), strings.TrimRight(digits, "0")...), 0)
	if d.Sign() < 0 {
		to = appendInverted(append(to[:start], keyNegative), to[start+1:])
	}
	return to
}

func appendInverted(to, data []byte) []byte {
	for _, b := range data {
		to = append(to, ^b)
	}
	return to
}

// decimalOfKey returns the text of a key that skipKey has accepted, or "" if no decimal has that key.
func decimalOfKey(key []byte) string {
	body := key[1:]
	if key[0] == keyZero {
		return "0"
	} else if key[0] == keyNegative {
		body = appendInverted(nil, body)
	}
	exponent, digits := int(body[0])-128, string(body[1:len(body)-1])
	d := decimalOf(key[0] == keyNegative, digits+zeros(exponent-len(digits)), max(len(digits)-exponent, 0))
	if string(d.appendKey(nil)) != string(key) {
		return ""
	}
	return d.text
}
