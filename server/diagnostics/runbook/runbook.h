#ifndef SERVER_DIAGNOSTICS_RUNBOOK_RUNBOOK_H
#define SERVER_DIAGNOSTICS_RUNBOOK_RUNBOOK_H

/* Names the page of the manual that has the repair for a problem. */

#include "kv/util/buffer.h"

/* Appends the member Runbook to an open JSON object. The problem's code in `doctor` is `prefix`
 * followed by `status`. `name` is the runbook of its reason, or NULL for that of the code. A
 * problem without either gets its paragraph in docs/reference/doctor.md. Borrows all arguments. A
 * lack of memory sets out->failed. */
void runbook_put(struct buffer *out, const char *prefix, const char *status, const char *name);

#endif
