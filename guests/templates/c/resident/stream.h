// Writes and reads a snapshot of any size, with one chunk in memory at a time.
//
// The host takes at most 1 MiB in a `write`, and a `read` may return fewer bytes than its limit.
#pragma once

#include "world.h"

#include <stdlib.h>
#include <string.h>

enum { SNAPSHOT_CHUNK_BYTES = 64 * 1024 };

// Collects small values into chunks, and splits large ones. It starts with all zeros.
typedef struct {
    uint8_t chunk[SNAPSHOT_CHUNK_BYTES];
    size_t used;
} snapshot_writer;

// Reads values of exact sizes, wherever the chunks end. It starts with all zeros.
typedef struct {
    bytes chunk;
    size_t used;
} snapshot_reader;

// Writes what has been collected. Call it after the last value.
static inline void snapshot_flush(snapshot_writer *writer) {
    statehouse_machine_snapshot_stream_write(&(bytes){writer->chunk, writer->used});
    writer->used = 0;
}

// Appends `len` bytes to the snapshot.
static inline void snapshot_write(snapshot_writer *writer, const void *from, size_t len) {
    for (size_t copied = 0; copied < len;) {
        if (writer->used == SNAPSHOT_CHUNK_BYTES) snapshot_flush(writer);
        size_t room = SNAPSHOT_CHUNK_BYTES - writer->used;
        size_t part = len - copied < room ? len - copied : room;
        memcpy(writer->chunk + writer->used, (const uint8_t *)from + copied, part);
        writer->used += part;
        copied += part;
    }
}

// Whether all bytes have been read.
static inline bool snapshot_is_at_end(snapshot_reader *reader) {
    if (reader->used == reader->chunk.len) {
        bytes_free(&reader->chunk);
        statehouse_machine_snapshot_stream_read(SNAPSHOT_CHUNK_BYTES, &reader->chunk);
        reader->used = 0;
    }
    return reader->chunk.len == 0;
}

// Sets the reason for which `save` or `restore` fails, and returns false. The host then drops the instance.
static inline bool snapshot_fail(resident_string_t *why, const char *reason) {
    *why = (resident_string_t){malloc(strlen(reason)), strlen(reason)};
    if (why->ptr == NULL) abort();
    memcpy(why->ptr, reason, why->len);
    return false;
}

// Reads the next `len` bytes. Fails if the snapshot ends before.
static inline bool snapshot_read(snapshot_reader *reader, void *into, size_t len, resident_string_t *why) {
    for (size_t copied = 0; copied < len;) {
        if (snapshot_is_at_end(reader)) return snapshot_fail(why, "the snapshot ends too early");
        size_t left = reader->chunk.len - reader->used;
        size_t part = len - copied < left ? len - copied : left;
        memcpy((uint8_t *)into + copied, reader->chunk.ptr + reader->used, part);
        reader->used += part;
        copied += part;
    }
    return true;
}

// Fails if bytes are left over.
static inline bool snapshot_finish(snapshot_reader *reader, resident_string_t *why) {
    return snapshot_is_at_end(reader) || snapshot_fail(why, "the snapshot has bytes left over");
}
