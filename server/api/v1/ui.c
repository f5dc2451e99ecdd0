/* Serves the web UI. The assembler's .incbin directive embeds the files of server/api/ui unchanged
 * in the program. The files contain no secrets, because the UI fetches all data from /v1 with the
 * user's token. */

#include <assert.h>

#include "kv/util/macros.h"
#include "server/api/v1/v1.h"

#define UI_FILES(FILE)                                                                             \
    FILE(index, html, "html")                                                                      \
    FILE(style, css, "css")                                                                        \
    FILE(main, js, "javascript")                                                                   \
    FILE(parts, js, "javascript")                                                                  \
    FILE(locks, js, "javascript")                                                                  \
    FILE(patroni, js, "javascript")                                                                \
    FILE(status, js, "javascript")                                                                 \
    FILE(doctor, js, "javascript")                                                                 \
    FILE(catalog, js, "javascript")                                                                \
    FILE(keys, js, "javascript")

#define UI_EMBED(name, ending, type)                                                               \
    extern const char ui_##name[] __attribute__((visibility("hidden")));                           \
    __asm__(".pushsection .rodata\n.globl ui_" #name "\nui_" #name ": .incbin \"" UI_DIR "/" #name \
            "." #ending "\"\n.byte 0\n.popsection");
UI_FILES(UI_EMBED)

#define UI_ROW(name, ending, type) {#name "." #ending, "text/" type "; charset=utf-8", ui_##name},
static const struct {
    const char *name, *type, *text;
} ui_files[] = {UI_FILES(UI_ROW)};

/* Sends the agent settings that the web UI needs, for example to show what DNS would answer. */
static void ui_settings(struct http_request *request)
{
    const struct config *config = v1_of(request)->config;
    struct buffer out = {0};

    json_open(&out, '{');
    json_member_text(&out, "Datacenter", config->datacenter);
    json_member_text(&out, "Domain", config->dns.domain);
    json_member_bool(&out, "OnlyPassing", config->dns.only_passing);
    json_member_bool(&out, "ACLs", config->acl.enabled);
    buffer_append_char(&out, '}');
    http_reply_json_take(request, &out);
}

static void ui_serve(struct http_request *request)
{
    const struct slice name = request->rest.size > 0 ? request->rest : SLICE_LITERAL("index.html");

    http_add_header(request, "Content-Security-Policy",
                    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
                    "img-src data:; "
                    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
                    "require-trusted-types-for 'script'");
    http_add_header(request, "X-Content-Type-Options", "nosniff");
    http_add_header(request, "Cache-Control", "no-cache");
    for (size_t i = 0; i < ARRAY_COUNT(ui_files); i++) {
        if (slice_equal(name, slice_from_text(ui_files[i].name))) {
            http_reply(request, 200, ui_files[i].type, slice_from_text(ui_files[i].text));
            return;
        }
    }
    if (slice_equal(name, SLICE_LITERAL("settings.json"))) {
        ui_settings(request);
    } else {
        http_reply_empty(request, 404);
    }
}

const struct http_route *const *v1_routes_with_ui(struct v1 *v1,
                                                  const struct http_route *const *tables)
{
    size_t count = 0;

    for (; tables[count] != NULL; count++) {
        assert(count + 2 < ARRAY_COUNT(v1->tables));
        v1->tables[count] = tables[count];
    }
    v1->ui[0] = (struct http_route){v1->config->ui_path, HTTP_METHOD_GET | HTTP_METHOD_HEAD,
                                    "OPTIONS,GET,HEAD",  RESOURCE_PUBLIC,
                                    HTTP_AUTHZ_ALL,      .handler = ui_serve,
                                    .public = true};
    v1->tables[count] = v1->ui;
    return v1->tables;
}
