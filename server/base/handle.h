#ifndef SERVER_BASE_HANDLE_H
#define SERVER_BASE_HANDLE_H

/* A helper for libuv's handles. */

#include <stdlib.h>
#include <uv.h>

/* A callback for uv_close that frees handle->data, which is the object that contains the handle. */
static inline void handle_free_data(uv_handle_t *handle)
{
    free(handle->data);
}

#endif
