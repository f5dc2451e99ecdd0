# Settings that all presets share. Select a preset with `cmake -C tests/tools/presets/NAME.cmake`,
# or build it with `sh tests/build.sh NAME`.
set(PROCONSUL_TESTS ON CACHE BOOL "" FORCE)
set(PROCONSUL_WERROR ON CACHE BOOL "")
