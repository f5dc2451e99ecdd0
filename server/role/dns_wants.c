/* A bounded queue from the DNS threads to the event loop. */

#include "server/role/dns_wants.h"

#include <pthread.h>
#include <stdlib.h>

/* Maximum total size of the queued names that DNS threads have asked to be fetched from the
 * servers. */
enum { WANTS_BYTES_MAX = 64 * 1024 };

struct dns_wants {
    uv_async_t async;
    void (*on_wants)(void *context, struct slice list);
    void *context;
    pthread_mutex_t lock; /* Protects `list`. */
    struct buffer list;
};

void dns_wants_put(struct buffer *list, const struct dns_want *want)
{
    if (list->size < WANTS_BYTES_MAX) {
        buffer_put_string(list, want->datacenter);
        buffer_put_u8(list, (uint8_t)want->kind);
        buffer_put_string(list, want->name);
        buffer_put_u8(list, want->confirms);
    }
}

bool dns_wants_next(struct reader *list, struct dns_want *out)
{
    out->datacenter = reader_string(list);
    out->kind = (enum dns_mirror_kind)reader_u8(list);
    out->name = reader_string(list);
    out->confirms = reader_u8(list) != 0;
    return !list->failed; /* The last item is incomplete if memory ran out in dns_wants_put. */
}

static void wants_on_async(uv_async_t *async)
{
    struct dns_wants *wants = async->data;

    (void)pthread_mutex_lock(&wants->lock);
    struct buffer list = wants->list;

    wants->list = (struct buffer){0};
    (void)pthread_mutex_unlock(&wants->lock);
    wants->on_wants(wants->context, buffer_slice(&list));
    buffer_deinit(&list);
}

struct dns_wants *dns_wants_new(uv_loop_t *loop, void (*on_wants)(void *context, struct slice list),
                                void *context)
{
    struct dns_wants *wants = calloc(1, sizeof(*wants));

    if (wants == NULL || uv_async_init(loop, &wants->async, wants_on_async) != 0) {
        free(wants);
        return NULL;
    }
    (void)pthread_mutex_init(&wants->lock, NULL); /* cannot fail */
    wants->async.data = wants;
    wants->on_wants = on_wants;
    wants->context = context;
    uv_unref((uv_handle_t *)&wants->async);
    return wants;
}

void dns_wants_add(struct dns_wants *wants, const struct dns_want *want)
{
    (void)pthread_mutex_lock(&wants->lock);
    dns_wants_put(&wants->list, want);
    (void)pthread_mutex_unlock(&wants->lock);
    (void)uv_async_send(&wants->async); /* fails only on a closed handle */
}

static void wants_on_closed(uv_handle_t *handle)
{
    struct dns_wants *wants = handle->data;

    (void)pthread_mutex_destroy(&wants->lock);
    buffer_deinit(&wants->list);
    free(wants);
}

void dns_wants_free(struct dns_wants *wants)
{
    if (wants != NULL) {
        uv_close((uv_handle_t *)&wants->async, wants_on_closed);
    }
}
