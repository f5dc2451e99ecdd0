#ifndef SERVER_BASE_SPELLING_H
#define SERVER_BASE_SPELLING_H

/* Compares names, so that an error message can suggest the one that was meant. */

#include <stddef.h>

/* Returns the case-insensitive Levenshtein distance between the first 64 bytes of each text. */
size_t spelling_distance(const char *a, const char *b);

#endif
