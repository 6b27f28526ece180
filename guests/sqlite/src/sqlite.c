// SQLite, with one function that its API lacks. link.sh compiles this file.
#include "sqlite3.c"

// Sets the counters that SQL can read to those of a new connection.
void statehouse_reset_counters(sqlite3 *db) {
    db->lastRowid = 0;
    db->nChange = 0;
    db->nTotalChange = 0;
}
