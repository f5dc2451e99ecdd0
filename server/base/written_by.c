/* Names the release that wrote a file, and refuses the files of later feature levels. */

#include "server/base/written_by.h"

#include <assert.h>
#include <ctype.h>

#include "kv/util/feature_level.h"
#include "server/base/version.h"

static_assert(sizeof(PROCONSUL_VERSION) - 1 <= WRITTEN_BY_VERSION_BYTES, "shorten the version");

struct written_by written_by_self(uint8_t level)
{
    return (struct written_by){.version = PROCONSUL_VERSION, .level = level};
}

struct written_by written_by_other(struct slice version, uint8_t level)
{
    struct written_by written_by = {.level = level};

    for (size_t i = 0; i < version.size && i < WRITTEN_BY_VERSION_BYTES; i++) {
        const char c = version.data[i];

        if (!isalnum((unsigned char)c) && c != '.' && c != '-' && c != '+') {
            break;
        }
        written_by.version[i] = c;
    }
    return written_by;
}

int written_by_check(const struct written_by *written_by, const char *subject, int code,
                     struct errmsg *err)
{
    const char *needed = written_by->version;

    if (written_by->level <= FEATURE_LEVEL_MAX) {
        return 0;
    }
    if (needed[0] == '\0') {
        needed = "in the version that wrote it,";
    }
    return errmsg_set(err, code,
                      "%.300s was written by a later version at feature level %d, and this "
                      "version, %s, supports only level %d: use Proconsul %s or later",
                      subject, written_by->level, PROCONSUL_VERSION, FEATURE_LEVEL_MAX, needed);
}
