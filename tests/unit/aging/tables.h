/* One interface to the hash tables of both caches, for the driver in test_tables.c. */
#ifndef OC_TESTS_AGING_TABLES_H
#define OC_TESTS_AGING_TABLES_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define AGING_ENTRIES_MAX 4096u

/* Keys are well-mixed numbers. `place` is below AGING_ENTRIES_MAX and unique among the present
 * keys, for the tables whose entries the caller stores. */
struct aging_table {
    const char *name;
    void (*open)(size_t entries);
    void (*close)(void);
    void (*add)(uint64_t key, size_t place);
    void (*remove)(uint64_t key, size_t place);
    bool (*has)(uint64_t key);
    /* A table of fixed size may forget keys. It has twice the room that the entries need. */
    bool forgets;
};

extern const struct aging_table aging_tables[];
extern const size_t aging_table_count;

#endif
