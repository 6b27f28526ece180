// Makes the order of a map depend only on its keys. `statehouse module build` adds this file to the package
// internal/runtime/maps.
//
// Go's own order also depends on a random seed and on the order of insertions, which change when a replica
// restores a snapshot.

package maps

import (
	"internal/abi"
	"internal/runtime/sys"
	"unsafe"
)

// ordering holds the entries that a map had when an iteration began.
type ordering struct {
	// keys is an array of copies, because the program can delete an entry and reuse its slot.
	keys    unsafe.Pointer
	keyType *abi.Type
	hasher  func(unsafe.Pointer, uintptr) uintptr
	// orphans has copies of the values whose keys cannot be looked up, as NaN cannot. It is nil if there are none.
	orphans []unsafe.Pointer
	entries []orderedEntry
	next    int
}

// orderedEntry has no pointers, so that sorting costs the garbage collector nothing.
type orderedEntry struct {
	index uint32
	hash  uint32
}

// Next advances to the next entry in the order of the keys' hashes. It skips entries that were deleted or added
// since its first call.
//
// The compiler fixes the size of Iter, so tab points to the ordering.
func (it *Iter) Next() {
	if it.m != nil && it.tab == nil {
		it.tab = (*table)(unsafe.Pointer(it.newOrdering()))
	}
	for o := (*ordering)(unsafe.Pointer(it.tab)); o != nil && o.next < len(o.entries); {
		index := o.entries[o.next].index
		o.next++
		if o.isOrphan(index) && it.clearSeq == it.m.clearSeq {
			it.key, it.elem = o.key(index), o.orphans[index]
			return
		}
		if key, elem, ok := it.m.getWithKey(it.typ, o.key(index)); ok {
			it.key, it.elem = key, elem
			return
		}
	}
	it.key, it.elem = nil, nil
}

func (it *Iter) newOrdering() *ordering {
	typ, count := it.typ, int(it.m.used)
	o := new(ordering)
	o.keys, o.keyType, o.hasher = newarray(typ.Key, count), typ.Key, typ.Hasher
	found := make([]orderedEntry, count)
	var unordered Iter
	unordered.Init(typ, it.m)
	for index := range uint32(count) {
		unordered.nextUnordered()
		key := o.key(index)
		typedmemmove(typ.Key, key, unordered.key)
		if typ.NeedKeyUpdate() && !typ.Key.Equal(key, key) {
			if o.orphans == nil {
				o.orphans = make([]unsafe.Pointer, count)
			}
			o.orphans[index] = newobject(typ.Elem)
			typedmemmove(typ.Elem, o.orphans[index], unordered.elem)
		}
		found[index] = orderedEntry{index, o.hash(index, 0)}
	}
	o.sort(found)
	return o
}

// sort sets the entries. A bucket sort takes linear time, because hashes are uniform.
func (o *ordering) sort(found []orderedEntry) {
	bits := uint(sys.Len64(uint64(len(found))))
	starts := make([]uint32, 1<<bits+1)
	for _, entry := range found {
		starts[entry.hash>>(32-bits)+1]++
	}
	for bucket := 1; bucket < len(starts); bucket++ {
		starts[bucket] += starts[bucket-1]
	}
	entries := make([]orderedEntry, len(found))
	for _, entry := range found {
		start := &starts[entry.hash>>(32-bits)]
		entries[*start] = entry
		*start++
	}
	for next := 1; next < len(entries); next++ {
		for at := next; at > 0; at-- {
			a, b := entries[at-1], entries[at]
			if a.hash < b.hash || (a.hash == b.hash && !o.precedes(b.index, a.index)) {
				break
			}
			entries[at-1], entries[at] = b, a
		}
	}
	o.entries = entries
}

// precedes orders two keys with equal hashes, by their hashes with other seeds.
func (o *ordering) precedes(a, b uint32) bool {
	for seed := uintptr(1); seed <= 3; seed++ {
		if first, second := o.hash(a, seed), o.hash(b, seed); first != second {
			return first < second
		}
	}
	// The hash of an interface ignores the value's type, which its first word identifies.
	return o.keyType.Kind() == abi.Interface && *(*uintptr)(o.key(a)) < *(*uintptr)(o.key(b))
}

// hash hashes a key without the map's own seed. NaN would hash at random, and gets 0.
func (o *ordering) hash(index uint32, seed uintptr) uint32 {
	if o.isOrphan(index) {
		return 0
	}
	return uint32(o.hasher(o.key(index), seed))
}

func (o *ordering) key(index uint32) unsafe.Pointer {
	return unsafe.Add(o.keys, uintptr(index)*o.keyType.Size_)
}

func (o *ordering) isOrphan(index uint32) bool {
	return o.orphans != nil && o.orphans[index] != nil
}
