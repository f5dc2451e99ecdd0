/* The sanitizers' options for the program. They are compiled in, because some tests and systemd
 * start it with an empty environment.
 *
 * By default, a sanitizer exits with status 1, which is also an agent's status after SIGTERM.
 * tests/harness/process.py knows the status that is set here. */

const char *__asan_default_options(void);
const char *__ubsan_default_options(void);
const char *__tsan_default_options(void);

const char *__asan_default_options(void)
{
    /* Tests preload libraries that fake a disk or a clock, and those come before the runtime. */
    return "exitcode=86:verify_asan_link_order=0";
}

const char *__ubsan_default_options(void)
{
    return "exitcode=86:print_stacktrace=1";
}

const char *__tsan_default_options(void)
{
    return "exitcode=86";
}
