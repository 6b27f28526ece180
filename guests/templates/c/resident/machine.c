// A number that is added to, with its state in the component's own memory.
//
// A command is a whole number in decimal (`5`, `-5`) to add, or one to add for a time in milliseconds (`5 for 1500`),
// after which it is taken back. The answer is the sum. A query answers the sum, whatever it asks. The configuration is
// the number to start from, if there is any. Watchers see the sum under the key `sum`, whenever something is added or
// taken back.
//
// The host undoes a refusal, a crash and a query in memory. Only an upgrade needs the state to be saved and restored.

#include "counter.h"
#include "stream.h"

#include <stdlib.h>
#include <string.h>

// The state.
static int64_t total;

static bytes key = {(uint8_t *)"sum", 3};

// Takes the new sum, and tells watchers and the client.
static void become(int64_t sum, bytes *answer) {
    total = sum;
    *answer = counter_text(sum);
    statehouse_machine_events_emit(STATEHOUSE_MACHINE_EVENTS_KIND_PUT, &key, answer);
}

bool apply(context *at, input *in, bytes *answer, refusal *why) {
    (void)at;
    int64_t sum = total, step;
    uint64_t hold_ms;
    uint32_t refused = 0;
    bool is_news = true;
    *answer = (bytes){NULL, 0};
    switch (in->tag) {
    case STATEHOUSE_MACHINE_TYPES_INPUT_CREATED:
        if (in->val.created.len > 0) refused = counter_number(in->val.created, &sum);
        break;
    case STATEHOUSE_MACHINE_TYPES_INPUT_COMMAND:
        refused = counter_command(in->val.command, &step, &hold_ms);
        if (!refused) refused = counter_add(&sum, step);
        if (!refused && hold_ms > 0) refused = counter_hold(step, hold_ms);
        break;
    case STATEHOUSE_MACHINE_TYPES_INPUT_LEASE_ENDED:
        is_news = in->val.lease_ended.keys.len > 0; // a client's own lease held nothing here
        refused = counter_without(&sum, &in->val.lease_ended);
        break;
    default:
        is_news = false;
    }
    input_free(in); // The arguments are ours.
    if (refused) {
        counter_refusal(refused, why);
        return false;
    }
    if (is_news) become(sum, answer);
    return true;
}

bool query(view *at, bytes *request, bytes *answer, refusal *why) {
    (void)at;
    (void)why;
    bytes_free(request);
    *answer = counter_text(total);
    return true;
}

// The whole state: 8 bytes, the lowest first, as WebAssembly has them in memory. Write a larger one value by value,
// each list after its length.
bool save(resident_string_t *why) {
    (void)why;
    static snapshot_writer writer; // too large for the stack
    snapshot_write(&writer, &total, sizeof total);
    snapshot_flush(&writer);
    return true;
}

bool restore(resident_string_t *why) {
    snapshot_reader reader = {0};
    if (!snapshot_read(&reader, &total, sizeof total, why)) return false;
    return snapshot_finish(&reader, why);
}
