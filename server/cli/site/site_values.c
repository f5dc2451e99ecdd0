/* The memory of a `site` command, and helpers for the JSON values that hold the site. */

#include <stdlib.h>
#include <unistd.h>

#include "server/base/shell.h"
#include "server/base/text.h"
#include "server/cli/site/site_internal.h"

static void require_memory(bool available)
{
    if (!available) {
        exit(cli_fail("Out of memory"));
    }
}

static void *allocate(size_t size)
{
    void *memory = malloc(size);

    require_memory(memory != NULL);
    return memory;
}

void site_init(struct site *site, const char *dir)
{
    json_set_alloc_funcs(allocate, free);
    *site =
        (struct site){.dir = dir, .lock_fd = -1, .pool = json_array(), .description = SLICE_EMPTY};
    site->settings = site_keep(site, json_object());
    site->hosts = site_keep(site, json_object());
    site->clusters = site_keep(site, json_object());
    site->positions = site_keep(site, json_object());
    site->secrets = site_keep(site, json_object());
    site->checksums = site_keep(site, json_object());
    site->extras = site_keep(site, json_object());
    site->existing = site_keep(site, json_object());
    site->members = site_keep(site, json_object());
    site->notes = site_keep(site, json_object());
}

void site_deinit(struct site *site)
{
    if (site->lock_fd >= 0) {
        (void)close(site->lock_fd); /* Nothing was written through it. */
    }
    json_decref(site->pool);
}

bool site_error(struct site *site, const char *format, ...)
{
    va_list arguments;

    va_start(arguments, format);
    (void)vsnprintf(site->err.text, sizeof(site->err.text), format, arguments);
    va_end(arguments);
    return false;
}

json_t *site_keep(struct site *site, json_t *value)
{
    (void)json_array_append_new(site->pool, value); /* It fails only for NULL. */
    return value;
}

json_t *site_keep_buffer(struct site *site, struct buffer *text)
{
    require_memory(!text->failed);
    json_t *value = json_stringn_nocheck(buffer_slice(text).data, text->size);

    buffer_deinit(text);
    return site_keep(site, value);
}

const char *site_format(struct site *site, const char *format, ...)
{
    va_list arguments;
    char *text;

    va_start(arguments, format);
    require_memory(vasprintf(&text, format, arguments) >= 0);
    va_end(arguments);
    const json_t *value = site_keep(site, json_string_nocheck(text));

    free(text);
    return json_string_value(value);
}

const char *site_trim(struct site *site, struct slice text)
{
    const struct slice trimmed = text_trim(text);

    return site_format(site, "%.*s", (int)trimmed.size, trimmed.data);
}

void site_set(json_t *object, const char *key, const char *text)
{
    (void)json_object_set_new_nocheck(object, key, json_string_nocheck(text));
}

json_int_t site_number(const json_t *object, const char *key, json_int_t otherwise)
{
    const json_t *value = json_object_get(object, key);

    return value != NULL ? json_integer_value(value) : otherwise;
}

static int put_bytes(const char *bytes, size_t size, void *out)
{
    buffer_append(out, bytes, size);
    return 0;
}

void site_put_json(struct buffer *out, const json_t *value)
{
    out->failed |= json_dump_callback(value, put_bytes, out, JSON_ENCODE_ANY) != 0;
}

void site_note(struct site *site, const char *sentence)
{
    site_set(site->notes, sentence, "");
}

const char *site_shell_word(struct site *site, const char *word)
{
    struct buffer text = {0};

    shell_put_word(&text, slice_from_text(word));
    return json_string_value(site_keep_buffer(site, &text));
}

/* HCL_DEPTH_MAX bounds the recursion. */
const char *site_overlay(struct site *site, json_t *settings, json_t *later)
{
    const char *key, *flaw;
    json_t *value;

    json_object_foreach(later, key, value)
    {
        json_t *present = json_object_get(settings, key);

        if (json_is_null(value)) {
            (void)json_object_del(settings, key);
        } else if (json_is_array(present) && json_is_array(value)) {
            (void)json_array_extend(present, site_keep(site, json_deep_copy(value)));
        } else if (json_is_array(present) && json_is_object(value)) {
            (void)json_array_append_new(present, json_deep_copy(value));
        } else if (json_is_object(value) && (present == NULL || json_is_object(present))) {
            if ((flaw = site_overlay(site, site_child(settings, key), value)) != NULL) {
                return site_format(site, "%s.%s", key, flaw);
            }
        } else if (json_is_array(present) || json_is_object(present)) {
            return key;
        } else {
            (void)json_object_set_new(settings, key, json_deep_copy(value));
        }
    }
    return NULL;
}

json_t *site_child(json_t *object, const char *key)
{
    if (json_object_get(object, key) == NULL) {
        (void)json_object_set_new_nocheck(object, key, json_object());
    }
    return json_object_get(object, key);
}

/* --- lists --- */

const char *site_item(const json_t *object, const char *key, size_t index)
{
    return json_string_value(json_array_get(json_object_get(object, key), index));
}

bool site_list_has(const json_t *object, const char *key, const char *item)
{
    const json_t *list = json_object_get(object, key);
    const char *other;

    for (size_t i = 0; (other = json_string_value(json_array_get(list, i))) != NULL; i++) {
        if (strcmp(other, item) == 0) {
            return true;
        }
    }
    return false;
}

void site_list_add(json_t *object, const char *key, const char *item)
{
    if (json_object_get(object, key) == NULL) {
        (void)json_object_set_new_nocheck(object, key, json_array());
    }
    if (!site_list_has(object, key, item)) {
        (void)json_array_append_new(json_object_get(object, key), json_string_nocheck(item));
    }
}

void site_list_remove(json_t *object, const char *key, const char *item)
{
    const char *other;

    for (size_t i = 0; (other = site_item(object, key, i)) != NULL; i++) {
        if (strcmp(other, item) == 0) {
            (void)json_array_remove(json_object_get(object, key), i);
        }
    }
}

void site_list_split(struct site *site, json_t *object, const char *key, const char *text)
{
    do {
        const size_t size = strcspn(text, ",");

        site_list_add(object, key, site_trim(site, slice_from(text, size)));
        text += size;
    } while (*text++ == ',');
}

const char *site_list_join(struct site *site, const json_t *object, const char *key,
                           const char *separator)
{
    struct buffer text = {0};
    const char *item;

    for (size_t i = 0; (item = site_item(object, key, i)) != NULL; i++) {
        buffer_printf(&text, "%s%s", i > 0 ? separator : "", item);
    }
    return json_string_value(site_keep_buffer(site, &text));
}

json_t *site_options(struct site *site)
{
    json_t *options = site_keep(site, json_object());

    for (size_t i = 0; i < site->call->given_count; i++) {
        const struct cli_given *given = &site->call->given[i];

        site_list_split(site, options, given->option->name, given->value);
    }
    return options;
}
