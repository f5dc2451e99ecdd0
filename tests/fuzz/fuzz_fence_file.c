/* Fuzzes the fence's file. What it accepts must be safe in a path and in the head of a request. */

#include <assert.h>

#include "server/fence/fence_file.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct fence_file file;
    struct errmsg err = {""};

    if (!fence_file_parse("F", slice_from((const char *)data, size), &file, &err)) {
        assert(strncmp(err.text, "F:", 2) == 0);
        return 0;
    }
    assert(file.prefix[0] != '\0' && file.prefix[0] != '/' && file.member[0] != '\0');
    assert(file.data_dir[0] == '/' && file.listen.port != 0);
    assert((file.agent.port == 0) == (file.agent.host[0] == '/'));
    assert(strpbrk(file.token, "\r\n") == NULL && strpbrk(file.agent.host, "\r\n") == NULL);
    return 0;
}
