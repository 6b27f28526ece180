package guest

// This file declares indexes. entries.go maintains them, lookup.go reads them, and indexing.go builds them.

import (
	"errors"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"

	"statehouse.invalid/sdk/wit"
)

const indexesMax = 16

// Index declares an index on one field of a table's last version. The function returns the field's address.
//
//	var byEmail = guest.Index(users, func(u *User) *string { return &u.Email }).Unique()
//
// An upgrade builds a new index in the background. Until it is complete, reading it refuses the input with
// [CodeIndexNotReady].
func Index[K, V, A any](t Table[K, V], field func(*V) *A) By1[K, V, A] {
	return newIndex[By1[K, V, A]](t, func(row *V) []any { return listOf(field(row)) })
}

// Index2 is like [Index], sorted by a first field and then by a second.
//
//	var byTeam = guest.Index2(users, func(u *User) (*string, *time.Time) { return &u.Team, &u.Joined })
func Index2[K, V, A, B any](t Table[K, V], fields func(*V) (*A, *B)) By2[K, V, A, B] {
	return newIndex[By2[K, V, A, B]](t, func(row *V) []any { return listOf(fields(row)) })
}

// Index3 is like [Index2], with three fields.
func Index3[K, V, A, B, C any](t Table[K, V], fields func(*V) (*A, *B, *C)) By3[K, V, A, B, C] {
	return newIndex[By3[K, V, A, B, C]](t, func(row *V) []any { return listOf(fields(row)) })
}

// Index4 is like [Index2], with four fields.
func Index4[K, V, A, B, C, D any](t Table[K, V], fields func(*V) (*A, *B, *C, *D)) By4[K, V, A, B, C, D] {
	return newIndex[By4[K, V, A, B, C, D]](t, func(row *V) []any { return listOf(fields(row)) })
}

// Index5 is like [Index2], with five fields.
func Index5[K, V, A, B, C, D, E any](t Table[K, V], fields func(*V) (*A, *B, *C, *D, *E)) By5[K, V, A, B, C, D, E] {
	return newIndex[By5[K, V, A, B, C, D, E]](t, func(row *V) []any { return listOf(fields(row)) })
}

// Index6 is like [Index2], with six fields.
func Index6[K, V, A, B, C, D, E, F any](
	t Table[K, V], fields func(*V) (*A, *B, *C, *D, *E, *F),
) By6[K, V, A, B, C, D, E, F] {
	return newIndex[By6[K, V, A, B, C, D, E, F]](t, func(row *V) []any { return listOf(fields(row)) })
}

// Index7 is like [Index2], with seven fields.
func Index7[K, V, A, B, C, D, E, F, G any](
	t Table[K, V], fields func(*V) (*A, *B, *C, *D, *E, *F, *G),
) By7[K, V, A, B, C, D, E, F, G] {
	return newIndex[By7[K, V, A, B, C, D, E, F, G]](t, func(row *V) []any { return listOf(fields(row)) })
}

// Index8 is like [Index2], with eight fields.
func Index8[K, V, A, B, C, D, E, F, G, H any](
	t Table[K, V], fields func(*V) (*A, *B, *C, *D, *E, *F, *G, *H),
) By8[K, V, A, B, C, D, E, F, G, H] {
	return newIndex[By8[K, V, A, B, C, D, E, F, G, H]](t, func(row *V) []any { return listOf(fields(row)) })
}

// The types of indexes, with the types of their fields.
type (
	By1[K, V, A any]                      = By[K, V, A, Selection[K, V]]
	By2[K, V, A, B any]                   = By[K, V, A, By1[K, V, B]]
	By3[K, V, A, B, C any]                = By[K, V, A, By2[K, V, B, C]]
	By4[K, V, A, B, C, D any]             = By[K, V, A, By3[K, V, B, C, D]]
	By5[K, V, A, B, C, D, E any]          = By[K, V, A, By4[K, V, B, C, D, E]]
	By6[K, V, A, B, C, D, E, F any]       = By[K, V, A, By5[K, V, B, C, D, E, F]]
	By7[K, V, A, B, C, D, E, F, G any]    = By[K, V, A, By6[K, V, B, C, D, E, F, G]]
	By8[K, V, A, B, C, D, E, F, G, H any] = By[K, V, A, By7[K, V, B, C, D, E, F, G, H]]
)

func listOf(values ...any) []any { return values }

func newIndex[Typed, K, V any](t Table[K, V], pointers func(*V) []any) Typed {
	i := &index{table: t.table, version: t.version}
	i.pointers = func(row reflect.Value) []any { return pointers(row.Addr().Interface().(*V)) }
	t.checkDeclared("an index")
	t.table.indexes = append(t.table.indexes, i)
	enableIndexing()
	return narrowed[Typed](Selection[K, V]{table: t, index: i})
}

// Unique declares that no two rows have equal values in the index's fields, unless one of those is nil. Writing such a
// row refuses the input with [CodeDuplicate], unless [Try] handles it.
func (b By[K, V, F, Next]) Unique() By[K, V, F, Next] {
	b.table.checkDeclared("an index")
	b.index.isUnique = true
	return b
}

type index struct {
	table    *table
	version  *tableVersion
	pointers func(row reflect.Value) []any
	isUnique bool

	prepared sync.Once
	fields   []wit.Field
	// definition identifies the index in the store. All entries begin with prefix, and readyKey marks it as complete.
	definition       string
	prefix, readyKey []byte
	err              error
}

// prepare checks the declaration and finds the fields, once.
func (i *index) prepare() error {
	i.prepared.Do(func() {
		i.err = i.findFields()
		i.prefix, i.readyKey = entriesPrefix(i.table.stored, i.definition), readyKey(i.table.stored, i.definition)
	})
	return i.err
}

func (i *index) findFields() error {
	if i.version != i.table.latest {
		return errors.New("it is declared for version " + formatVersion(i.version.version()) + ": use the last version")
	}
	row := reflect.New(i.table.valueType()).Elem()
	i.definition = formatVersion(i.version.version())
	for _, pointer := range i.pointers(row) {
		field, err := wit.FieldAt(row, pointer)
		if err != nil {
			return err
		} else if slices.Contains(i.names(), field.Name()) {
			return errors.New("it has the field " + field.Name() + " twice")
		}
		i.fields, i.definition = append(i.fields, field), i.definition+","+field.Definition()
	}
	return nil
}

func (i *index) names() (names []string) {
	for _, field := range i.fields {
		names = append(names, field.Name())
	}
	return names
}

func (i *index) String() string {
	return "the index of the table " + i.table.name + " by " + strings.Join(i.names(), ", ")
}

func (t *table) checkIndexes() error {
	if len(t.indexes) > indexesMax {
		return errors.New("it has " + strconv.Itoa(len(t.indexes)) + " indexes, and the limit is " + strconv.Itoa(indexesMax))
	}
	for at, i := range t.indexes {
		if err := i.prepare(); err != nil {
			return errors.New("index " + strconv.Itoa(at+1) + ": " + err.Error())
		}
		if slices.ContainsFunc(t.indexes[:at], func(other *index) bool { return other.definition == i.definition }) {
			return errors.New(i.String() + " is declared twice")
		}
	}
	return nil
}
