/* Fuzzes the reader of registrations. Whatever it rejects gets a message, and whatever it accepts
 * is safe for the decoder of the catalog and for the review of a check's headers. */

#include <assert.h>

#include "server/base/json.h"
#include "server/net/check/probe.h"
#include "server/state/json/registration_json.h"
#include "server/state/json/registration_review.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct registration_form form = {0};
    struct errmsg err = {""};
    json_t *json = registration_parse(slice_from((const char *)data, size), &err);

    assert((json != NULL) == (err.text[0] == '\0'));
    if (json != NULL) {
        (void)registration_form_read(&form, json, &err);
        (void)probe_can_send(json_get_slice(json, "Method"), json_object_get(json, "Header"),
                             json_get_slice(json, "Body"), &err);
    }
    registration_form_deinit(&form);
    json_decref(json);
    return 0;
}
