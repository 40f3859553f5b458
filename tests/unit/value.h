/* The bytes of a test's value, made from a number. */
#ifndef OC_TEST_VALUE_H
#define OC_TEST_VALUE_H

#include <stddef.h>
#include <stdint.h>

/* Words that go up by an odd step: none comes twice in a value, and the id chooses both the first
 * and the step, so that no piece of one value is a piece of another. */
void value_fill(uint64_t id, void *dst, size_t len);

#endif
