# The release build with conda-forge's newest GCC, OpenSSL and cmocka, for `tests/run.sh --current`.
# `sh tests/platforms/current.sh build` provides them. Some warnings need optimization.
include(${CMAKE_CURRENT_LIST_DIR}/common.cmake)
set(CMAKE_BUILD_TYPE Release CACHE STRING "")
set(PROCONSUL_DEBUG_INFO -g0 CACHE STRING "")
set(PROCONSUL_OPTIMIZE_TESTS OFF CACHE BOOL "")

# This compiler has its own copy of an old C library, but the other libraries come from Debian.
execute_process(COMMAND /usr/bin/gcc -print-multiarch OUTPUT_VARIABLE arch
                OUTPUT_STRIP_TRAILING_WHITESPACE)
set(CMAKE_C_FLAGS "--sysroot=/ -B/usr/lib/${arch} -idirafter /usr/include/${arch}" CACHE STRING "")
set(CMAKE_EXE_LINKER_FLAGS "-Wl,-rpath-link,/usr/lib/${arch}" CACHE STRING "")
