/* Makes one allocation fail, once the file $ALLOCATION_SHIM_FILE exists, and then removes that
 * file. It is the next realloc of a block that contains $ALLOCATION_SHIM_TEXT, or the first
 * allocation in the next call of json_loadb whose input contains that text. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <malloc.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

void *__libc_malloc(size_t size);
void *__libc_realloc(void *block, size_t size);

static __thread bool failing __attribute__((tls_model("initial-exec")));

static bool is_selected(const void *bytes, size_t size)
{
    const char *text = getenv("ALLOCATION_SHIM_TEXT");

    return text != NULL && memmem(bytes, size, text, strlen(text)) != NULL &&
           unlink(getenv("ALLOCATION_SHIM_FILE")) == 0;
}

void *malloc(size_t size)
{
    if (failing) {
        failing = false;
        errno = ENOMEM;
        return NULL;
    }
    return __libc_malloc(size);
}

void *realloc(void *block, size_t size)
{
    if (block != NULL && is_selected(block, malloc_usable_size(block))) {
        errno = ENOMEM;
        return NULL;
    }
    return __libc_realloc(block, size);
}

void *json_loadb(const char *text, size_t size, size_t flags, void *error)
{
    void *(*real)(const char *, size_t, size_t, void *) = dlsym(RTLD_NEXT, "json_loadb");

    failing = is_selected(text, size);
    return real(text, size, flags, error);
}
