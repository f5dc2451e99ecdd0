/* A bounded queue from the DNS threads to the event loop. */

#include "server/agent/mirror/mirror_queue.h"

#include <pthread.h>
#include <stdlib.h>

/* Maximum total size of the queued names that DNS threads have asked to be fetched from the
 * servers. */
enum { MIRROR_QUEUE_BYTES_MAX = 64 * 1024 };

struct mirror_queue {
    uv_async_t async;
    void (*on_requests)(void *context, struct slice list);
    void *context;
    pthread_mutex_t lock; /* Protects `list`. */
    struct buffer list;
};

void mirror_requests_put(struct buffer *list, const struct mirror_request *request)
{
    if (list->size < MIRROR_QUEUE_BYTES_MAX) {
        buffer_put_string(list, request->datacenter);
        buffer_put_u8(list, (uint8_t)request->kind);
        buffer_put_string(list, request->name);
        buffer_put_u8(list, request->confirms);
    }
}

bool mirror_requests_next(struct reader *list, struct mirror_request *out)
{
    out->datacenter = reader_string(list);
    out->kind = (enum dns_mirror_kind)reader_u8(list);
    out->name = reader_string(list);
    out->confirms = reader_u8(list) != 0;
    return !list->failed; /* The last item is incomplete if memory ran out in mirror_requests_put.
                           */
}

static void queue_on_async(uv_async_t *async)
{
    struct mirror_queue *queue = async->data;

    (void)pthread_mutex_lock(&queue->lock);
    struct buffer list = queue->list;

    queue->list = (struct buffer){0};
    (void)pthread_mutex_unlock(&queue->lock);
    queue->on_requests(queue->context, buffer_slice(&list));
    buffer_deinit(&list);
}

struct mirror_queue *mirror_queue_new(uv_loop_t *loop,
                                      void (*on_requests)(void *context, struct slice list),
                                      void *context)
{
    struct mirror_queue *queue = calloc(1, sizeof(*queue));

    if (queue == NULL || uv_async_init(loop, &queue->async, queue_on_async) != 0) {
        free(queue);
        return NULL;
    }
    (void)pthread_mutex_init(&queue->lock, NULL); /* cannot fail */
    queue->async.data = queue;
    queue->on_requests = on_requests;
    queue->context = context;
    uv_unref((uv_handle_t *)&queue->async);
    return queue;
}

void mirror_queue_add(struct mirror_queue *queue, const struct mirror_request *request)
{
    (void)pthread_mutex_lock(&queue->lock);
    mirror_requests_put(&queue->list, request);
    (void)pthread_mutex_unlock(&queue->lock);
    mirror_queue_wake(queue);
}

void mirror_queue_wake(struct mirror_queue *queue)
{
    (void)uv_async_send(&queue->async); /* fails only on a closed handle */
}

static void queue_on_closed(uv_handle_t *handle)
{
    struct mirror_queue *queue = handle->data;

    (void)pthread_mutex_destroy(&queue->lock);
    buffer_deinit(&queue->list);
    free(queue);
}

void mirror_queue_free(struct mirror_queue *queue)
{
    if (queue != NULL) {
        uv_close((uv_handle_t *)&queue->async, queue_on_closed);
    }
}
