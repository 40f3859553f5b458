/* Numbers as Valkey reads and writes them, in any locale. */
#ifndef OC_CORE_UPDATE_NUMBER_H
#define OC_CORE_UPDATE_NUMBER_H

#include "base/span.h"

/* More than the text of any such number has. The largest long double has 4,933 digits. */
#define OC_INTEGER_BYTES 24u
#define OC_FLOAT_BYTES   5120u

#define OC_NOT_INTEGER "ERR value is not an integer or out of range"
#define OC_NOT_FLOAT   "ERR value is not a valid float"

/* A decimal integer without a plus sign, blanks or leading zeros. */
bool oc_number_parse_integer(struct oc_span text, int64_t *ret);
bool oc_number_parse_float(struct oc_span text, long double *ret);
/* With 17 decimals, less the zeros at the end. The number is finite. */
struct oc_span oc_number_format_float(long double number, uint8_t dst[OC_FLOAT_BYTES]);

#endif
