/* Entry point of the program. It prepares the process and runs the requested command. */

#include <fcntl.h>
#include <nss.h>
#include <openssl/crypto.h>
#include <stdint.h>
#include <string.h>
#include <unistd.h>

#include "kv/util/macros.h"
#include "kv/util/slice.h"
#include "server/cli/cli.h"
#include "server/cluster/backup/backup_helper.h"

/* Opens /dev/null in place of any standard stream that the parent process closed. Otherwise the
 * next file opened would get that descriptor, and program output could end up in a Raft log
 * segment, a snapshot or a socket. A command's output still fails, instead of vanishing. */
static void main_open_standard_streams(void)
{
    int fd;

    do {
        const bool output = fcntl(STDIN_FILENO, F_GETFD) >= 0 && fcntl(STDOUT_FILENO, F_GETFD) < 0;

        /* If this fails, the streams stay as they are. */
        fd = open("/dev/null", output ? O_RDONLY : O_RDWR);
    } while (fd >= 0 && fd <= STDERR_FILENO);
    if (fd > STDERR_FILENO) {
        (void)close(fd);
    }
}

/* Prepares the libraries of a statically linked program. */
static void main_prepare_static(void)
{
#ifdef PROCONSUL_STATIC
    static const char *const databases[] = {"group", "hosts", "passwd", "services"};
    const uintptr_t page = (uintptr_t)sysconf(_SC_PAGESIZE);

    /* Another mapping may closely follow the program break, as it does under qemu-user. If glibc's
     * first attempt to move the break has failed for that reason, it leaves the break unaligned,
     * and malloc aborts after a smaller attempt succeeds. The rest of the page is always mapped. */
    (void)sbrk((intptr_t)(-(uintptr_t)sbrk(0) % page));

    /* Do not load the modules that this machine's nsswitch.conf and openssl.cnf name. They belong
     * to other versions of the libraries, and can crash the program. These calls fail only without
     * memory, which the command then reports. */
    for (size_t i = 0; i < ARRAY_COUNT(databases); i++) {
        (void)__nss_configure_lookup(databases[i], "files");
    }
    (void)OPENSSL_init_crypto(OPENSSL_INIT_NO_LOAD_CONFIG, NULL);
#endif
}

static bool main_names_secret(const char *argument)
{
    static const char *const options[] = {"encrypt", "hcl",   "install", "remove",
                                          "secret",  "token", "use",     NULL};
    const char *name = argument + strspn(argument, "-");

    return name > argument && slice_is_one_of(slice_from(name, strcspn(name, "=")), options);
}

/* Overwrites the values of secret options in the original arguments, because every user of the
 * machine can read the arguments through /proc. `argv` is updated to point to private copies. */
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
    main_prepare_static();
    main_hide_secrets(argc, argv);
    if (argc > 1 && strcmp(argv[1], BACKUP_HELPER_OPTION) == 0) {
        return backup_helper_main(argc - 2, argv + 2);
    }
    if (cli_autocomplete(argc, argv)) {
        return 0;
    }
    cli_fork_if_init();
    return cli_run(cli_commands, argc, argv);
}
