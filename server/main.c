#include <fcntl.h>
#include <string.h>
#include <unistd.h>

#include "kv/util/slice.h"
#include "server/cli/cli.h"

/* A parent may have closed some of them. Then the next file that is opened would be it, and what is
 * printed or logged would go into the log's segments, a snapshot or a socket. */
static void main_open_standard_streams(void)
{
    int fd;

    do {
        fd = open("/dev/null", O_RDWR); /* A system without it has worse troubles. */
    } while (fd >= 0 && fd <= STDERR_FILENO);
    if (fd > STDERR_FILENO) {
        (void)close(fd);
    }
}

static bool main_names_secret(const char *argument)
{
    static const char *const options[] = {"encrypt", "hcl",   "install", "remove",
                                          "secret",  "token", "use"};
    const char *name = argument + strspn(argument, "-");

    for (size_t i = 0; name > argument && i < sizeof(options) / sizeof(options[0]); i++) {
        if (slice_equal(slice_from(name, strcspn(name, "=")), slice_from_text(options[i]))) {
            return true;
        }
    }
    return false;
}

/* Every user of the host can read a process's arguments. The program goes on with copies. */
static void main_hide_secrets(int argc, char **argv)
{
    for (int i = 1; i < argc; i++) {
        char *equals = strchr(argv[i], '=');

        if (main_names_secret(argv[i]) && (equals != NULL || ++i < argc)) {
            char *value = equals != NULL ? equals + 1 : argv[i];
            char *copy = strdup(argv[i]);

            if (copy != NULL) {
                memset(value, 'x', strlen(value));
                argv[i] = copy;
            }
        }
    }
}

int main(int argc, char **argv)
{
    main_open_standard_streams();
    main_hide_secrets(argc, argv);
    return cli_run(argc, argv);
}
