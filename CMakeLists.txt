# Builds the proconsul program, its module libraries and, optionally, the tests.
cmake_minimum_required(VERSION 3.20...3.25)
project(proconsul VERSION 1.4.0 LANGUAGES C)

set(CMAKE_C_STANDARD 17)
if(CMAKE_VERSION VERSION_LESS 3.21) # It does not know C17, which only corrects the text of C11.
  set(CMAKE_C_STANDARD 11)
endif()
set(CMAKE_C_STANDARD_REQUIRED ON)
set(CMAKE_C_EXTENSIONS OFF)
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
if(NOT CMAKE_BUILD_TYPE)
  set(CMAKE_BUILD_TYPE Release)
endif()

set(PROCONSUL_SANITIZE "" CACHE STRING "Sanitizers, e.g. address,undefined or thread")
set(PROCONSUL_DEBUG_INFO -g CACHE STRING "The option for debug information in a release build")
option(PROCONSUL_FUZZ "Build the fuzz targets (clang)" OFF)
option(PROCONSUL_TESTS "Build the tests" ON)
option(PROCONSUL_STATIC "Link the program statically; see server/package/release.sh" OFF)
option(PROCONSUL_COVERAGE "Measure line coverage with gcov; see tests/tools/coverage" OFF)
# Off by default, because a newer compiler or library must not break a user's build with a new
# warning. tests/tools/presets turns it on for every development and test build.
option(PROCONSUL_WERROR "Treat compiler warnings as errors" OFF)

add_compile_definitions(_GNU_SOURCE)
add_compile_options(-Wall -Wextra -Wshadow -Wconversion -Wstrict-prototypes
                    -Wmissing-prototypes -Wpointer-arith -Wcast-qual -fno-common
                    -fstack-protector-strong)
# Not every compiler makes position-independent code by default, and ASLR needs it.
# CMAKE_POSITION_INDEPENDENT_CODE would compile the static libraries with the slower -fPIC.
add_compile_options(-fPIE)
if(CMAKE_C_COMPILER_ID STREQUAL "Clang")
  # In C an enumerator is an int, and the code uses anonymous enums for integer constants.
  add_compile_options(-Wno-enum-float-conversion)
endif()
if(PROCONSUL_WERROR)
  add_compile_options(-Werror)
endif()
# Release builds keep their assertions: the cluster recovers from a crashed server, but not from a
# wrong response.
set(CMAKE_C_FLAGS_RELEASE "-O2 ${PROCONSUL_DEBUG_INFO} -fno-plt -fno-math-errno")
set(CMAKE_C_FLAGS_DEBUG "-O0 -g3")
set(CMAKE_C_FLAGS_DEMO "-O1 -pipe") # Only server/run.sh uses this type.
if(PROCONSUL_SANITIZE)
  # A sanitizer's report needs only line numbers. Full debug information slows down every link.
  add_compile_options(-fsanitize=${PROCONSUL_SANITIZE} -fno-omit-frame-pointer
                      -fno-sanitize-recover=all -g1)
  add_link_options(-fsanitize=${PROCONSUL_SANITIZE})
endif()
# Harden the optimized builds. _FORTIFY_SOURCE needs optimization, and hides errors from the
# sanitizers. A level in the builder's own flags, as from dpkg-buildflags, takes precedence. -U
# removes the level that some compilers define by default.
if(CMAKE_BUILD_TYPE MATCHES "^(Release|RelWithDebInfo|MinSizeRel)$" AND NOT PROCONSUL_SANITIZE)
  if(NOT CMAKE_C_FLAGS MATCHES "_FORTIFY_SOURCE")
    set(level 3)
    if(CMAKE_C_COMPILER_ID STREQUAL "GNU" AND CMAKE_C_COMPILER_VERSION VERSION_LESS 12)
      set(level 2) # Level 3 would only cause a warning for each file.
    endif()
    add_compile_options("SHELL:-U_FORTIFY_SOURCE -D_FORTIFY_SOURCE=${level}")
  endif()
  include(CheckCCompilerFlag)
  foreach(flag -fstack-clash-protection -fcf-protection -mbranch-protection=standard)
    string(MAKE_C_IDENTIFIER HAVE${flag} supported)
    check_c_compiler_flag("-Werror ${flag}" ${supported})
    if(${supported})
      add_compile_options(${flag})
    endif()
  endforeach()
endif()
if(PROCONSUL_COVERAGE)
  add_compile_options(--coverage -fprofile-update=atomic)
  add_link_options(--coverage)
endif()
if(PROCONSUL_FUZZ)
  if(NOT CMAKE_C_COMPILER_ID STREQUAL "Clang")
    message(FATAL_ERROR "The fuzz targets need clang (Debian: apt-get install clang "
                        "libclang-rt-dev). Build them with tests/build.sh fuzz.")
  endif()
  add_compile_options(-fsanitize=fuzzer-no-link)
endif()

# --- dependencies: the distribution's packages, found by pkg-config ---
find_package(Threads REQUIRED)
find_package(PkgConfig)
if(NOT PKG_CONFIG_FOUND)
  message(FATAL_ERROR "pkg-config is missing. See docs/how-to/install.md.")
endif()

# Adds a line to the list of unmet requirements, unless `version` is at least `minimum`. An empty
# `version` means that the library is missing.
function(proconsul_require_version name module minimum version)
  if(version STREQUAL "")
    set(version none)
  elseif(version VERSION_GREATER_EQUAL minimum)
    return()
  endif()
  set_property(GLOBAL APPEND_STRING PROPERTY PROCONSUL_UNMET
               "  ${name}: needs ${module} ${minimum} or later, found ${version}\n")
endfunction()

# Sets `variable` to the version in a header's macros <prefix>_MAJOR, _MINOR and _PATCH.
function(proconsul_header_version variable header prefix)
  file(STRINGS ${header} lines REGEX "^#define ${prefix}_(MAJOR|MINOR|PATCH)[ \t]")
  string(REGEX MATCHALL "[0-9]+" numbers "${lines}")
  list(JOIN numbers . version)
  set(${variable} ${version} PARENT_SCOPE)
endfunction()

# Names the libraries of PkgConfig::<target> by -l options instead of paths. The linker then takes
# their static archives for the program, and the shared libraries for the tests.
macro(proconsul_allow_static target)
  if(PROCONSUL_STATIC)
    set_property(TARGET PkgConfig::${target} PROPERTY INTERFACE_LINK_LIBRARIES
                 ${${target}_STATIC_LDFLAGS})
  endif()
endmacro()

# Defines PkgConfig::<target> from the first of `modules` that is installed, and sets
# <target>_VERSION. That is empty if none is installed.
function(proconsul_find target modules)
  # Search again on every run, so that an upgraded library is noticed.
  unset(${target}_FOUND CACHE)
  unset(${target}_VERSION CACHE)
  pkg_search_module(${target} QUIET IMPORTED_TARGET GLOBAL ${modules})
  if(NOT ${target}_FOUND)
    return()
  endif()
  # Debian 13's msgpack-c.pc names the relative directory "include", which CMake rejects. The
  # headers are on the compiler's default path.
  list(FILTER ${target}_INCLUDE_DIRS INCLUDE REGEX "^/")
  set_property(TARGET PkgConfig::${target} PROPERTY INTERFACE_INCLUDE_DIRECTORIES
               ${${target}_INCLUDE_DIRS})
  proconsul_allow_static(${target})
endfunction()

function(proconsul_require target name modules minimum)
  proconsul_find(${target} "${modules}")
  list(GET modules 0 module)
  proconsul_require_version(${name} ${module} ${minimum} "${${target}_VERSION}")
endfunction()

# The sources use closefrom and posix_spawn_file_actions_addclosefrom_np. The compiler's headers
# decide, because it may be building for another system.
execute_process(COMMAND sh -c "echo __GLIBC__ __GLIBC_MINOR__ | \"$0\" $1 -E -P -include features.h -"
                        ${CMAKE_C_COMPILER} "${CMAKE_C_COMPILER_ARG1} ${CMAKE_C_FLAGS}"
                OUTPUT_VARIABLE glibc_macros)
string(REGEX MATCH "[0-9]+ [0-9]+" GLIBC_VERSION "${glibc_macros}")
string(REPLACE " " . GLIBC_VERSION "${GLIBC_VERSION}")
proconsul_require_version("The GNU C Library" glibc 2.34 "${GLIBC_VERSION}")

# A comment names the newest function that the sources use. docs/how-to/install.md lists the same
# versions.
proconsul_require(LIBUV   libuv   libuv      1.41)   # the oldest version that is tested
proconsul_require(JANSSON Jansson jansson    2.14)   # json_object_getn
proconsul_require(CARES   c-ares  libcares   1.16)   # ares_getaddrinfo
proconsul_require(OPENSSL OpenSSL openssl    3.0)    # EVP_PKEY_is_a
proconsul_require(NGHTTP2 nghttp2 libnghttp2 1.20)   # nghttp2_option_set_no_closed_streams
proconsul_require(ZLIB    zlib    zlib       1.2.11) # crc32_z
# Version 6 renamed this module.
proconsul_require(MSGPACK msgpack-c "msgpack-c;msgpack" 3.0)
if(PROCONSUL_TESTS)
  proconsul_require(CMOCKA "cmocka (not with -DPROCONSUL_TESTS=OFF)" cmocka 1.1)
endif()

# LMDB's own installation has no lmdb.pc. Only some distributions add one.
proconsul_find(LMDB lmdb)
if(NOT LMDB_FOUND)
  find_file(LMDB_HEADER lmdb.h)
  find_library(LMDB_LIBRARY lmdb)
  if(LMDB_HEADER AND LMDB_LIBRARY)
    proconsul_header_version(LMDB_VERSION ${LMDB_HEADER} MDB_VERSION)
    get_filename_component(directory ${LMDB_HEADER} DIRECTORY)
    add_library(PkgConfig::LMDB INTERFACE IMPORTED GLOBAL)
    target_include_directories(PkgConfig::LMDB INTERFACE ${directory})
    target_link_libraries(PkgConfig::LMDB INTERFACE ${LMDB_LIBRARY})
  endif()
endif()
proconsul_require_version(LMDB lmdb 0.9.17 "${LMDB_VERSION}") # mdb_txn_id
if("${LMDB_VERSION}" VERSION_GREATER_EQUAL 1.0)
  message(FATAL_ERROR "Found LMDB ${LMDB_VERSION}, but versions 1.0 and later are untested. "
                      "Install LMDB 0.9. See docs/how-to/install.md.")
endif()

# Use the distribution's llhttp library if it has one. Debian 12 ships only the sources, in
# node-llhttp, so they are compiled into the program there.
proconsul_find(LLHTTP libllhttp)
if(NOT LLHTTP_FOUND)
  find_path(LLHTTP_INCLUDE llhttp.h PATHS /usr/share/include/llhttp NO_DEFAULT_PATH)
  find_path(LLHTTP_SOURCES llhttp.c PATHS /usr/share/llhttp NO_DEFAULT_PATH)
  if(LLHTTP_INCLUDE AND LLHTTP_SOURCES)
    proconsul_header_version(LLHTTP_VERSION ${LLHTTP_INCLUDE}/llhttp.h LLHTTP_VERSION)
  endif()
endif()
# This is the oldest version whose parsing is tested.
proconsul_require_version(llhttp libllhttp 8.1 "${LLHTTP_VERSION}")

get_property(unmet GLOBAL PROPERTY PROCONSUL_UNMET)
if(unmet)
  message(FATAL_ERROR "These libraries are missing or too old:\n${unmet}"
                      "Install them with their headers. See docs/how-to/install.md.")
endif()

if(LLHTTP_FOUND)
  add_library(llhttp ALIAS PkgConfig::LLHTTP)
else()
  add_library(llhttp_sources STATIC ${LLHTTP_SOURCES}/api.c ${LLHTTP_SOURCES}/http.c
                                    ${LLHTTP_SOURCES}/llhttp.c)
  target_include_directories(llhttp_sources SYSTEM PUBLIC ${LLHTTP_INCLUDE})
  target_compile_options(llhttp_sources PRIVATE -w)
  # Otherwise, version 8 accepts any two bytes in place of the CR LF after a chunk. Version 9 is
  # always strict.
  target_compile_definitions(llhttp_sources PRIVATE LLHTTP_STRICT_MODE=1)
  add_library(llhttp ALIAS llhttp_sources)
endif()

# --- modules ---
include_directories(${PROJECT_SOURCE_DIR})

# server/layers.txt lists the modules. Each becomes a static library that links all modules that it
# may include. Its alias is module::DIRECTORY, with "_" for "/".
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS server/layers.txt)
file(STRINGS server/layers.txt lines REGEX "^ *[a-z+]")
foreach(line IN LISTS lines)
  string(REGEX MATCHALL "[^ :+]+" words "${line}")
  list(POP_FRONT words name)
  if(line MATCHES ":")
    set(layer ${name})
    list(TRANSFORM words PREPEND layer_ OUTPUT_VARIABLE below)
    add_library(layer_${layer} INTERFACE)
    continue()
  endif()
  string(MAKE_C_IDENTIFIER ${name} identifier)
  if(NOT line MATCHES "[+]")
    set(module ${identifier})
    add_library(${module} STATIC)
    target_link_libraries(${module} PUBLIC ${below})
    target_link_libraries(layer_${layer} INTERFACE ${module})
    set(below ${module})
  endif()
  add_library(module::${identifier} ALIAS ${module})
  file(GLOB sources CONFIGURE_DEPENDS ${name}/*.c)
  target_sources(${module} PRIVATE ${sources})
endforeach()

target_link_libraries(raft PUBLIC Threads::Threads)
target_link_libraries(kv PUBLIC PkgConfig::LMDB Threads::Threads m)
target_link_libraries(server_base PUBLIC PkgConfig::LIBUV PkgConfig::JANSSON PkgConfig::MSGPACK
                                         PkgConfig::OPENSSL PkgConfig::ZLIB)
target_link_libraries(server_net PUBLIC llhttp PkgConfig::NGHTTP2 PkgConfig::CARES)

# The program carries the web UI and the runbooks. ui.c includes these assembler directives, and
# finds each file by its name without the directory.
file(GLOB carried CONFIGURE_DEPENDS server/api/ui/*.html server/api/ui/*.css server/api/ui/*.js
                                    docs/runbooks/*.md)
list(APPEND carried ${PROJECT_SOURCE_DIR}/docs/how-to/troubleshooting.md
                    ${PROJECT_SOURCE_DIR}/docs/reference/doctor.md)
set(directives "")
foreach(path IN LISTS carried)
  get_filename_component(name ${path} NAME)
  string(CONFIGURE [[".asciz \"@name@\"\n .incbin \"@path@\"\n .byte 0\n"]] line @ONLY)
  string(APPEND directives " \\\n    ${line}")
endforeach()
file(GENERATE OUTPUT generated/ui_files.h CONTENT "#define UI_FILES${directives}\n")
set_source_files_properties(server/api/v1/ui.c PROPERTIES OBJECT_DEPENDS "${carried}"
                            INCLUDE_DIRECTORIES ${PROJECT_BINARY_DIR}/generated)

# It also carries the script that `fence install` runs with Patroni's Python.
set(script ${PROJECT_SOURCE_DIR}/server/cli/cli_fence_patroni.py)
set_source_files_properties(server/cli/cli_fence_host.c PROPERTIES OBJECT_DEPENDS ${script}
                            COMPILE_DEFINITIONS FENCE_PATRONI_PY="${script}")

add_executable(proconsul server/main.c)
target_link_libraries(proconsul PRIVATE server_cli)
# Resolve all symbols at startup. This makes the GOT read-only and avoids lookups at run time.
target_link_options(proconsul PRIVATE -Wl,-z,relro,-z,now)
if(PROCONSUL_SANITIZE)
  target_sources(proconsul PRIVATE tests/tools/sanitizer_options.c)
endif()
if(PROCONSUL_SANITIZE STREQUAL thread)
  target_sources(proconsul PRIVATE tests/tools/tsan_close.c)
endif()
if(PROCONSUL_STATIC)
  # release.sh reads the map to find the libraries whose licenses it must include.
  target_link_options(proconsul PRIVATE -static-pie -Wl,--gc-sections,-Map=link.map)
  target_compile_definitions(proconsul PRIVATE PROCONSUL_STATIC)
else()
  target_link_options(proconsul PRIVATE -pie)
endif()
# Use link-time optimization for the modules on the hot paths, but only in the program. The tests
# link the regular object code, because that builds faster.
if(CMAKE_BUILD_TYPE STREQUAL "Release" AND CMAKE_C_COMPILER_ID STREQUAL "GNU")
  foreach(module raft kv_util kv kv_catalog kv_acl session dns dns_resolver dns_transport
                 server_state_patroni server_state_tables server_state_primary
                 server_state_commands)
    target_compile_options(${module} PRIVATE -flto -ffat-lto-objects)
  endforeach()
  target_link_options(proconsul PRIVATE -flto=auto)
  add_link_options(-fno-lto)
endif()
include(server/package/package.cmake)

if(PROCONSUL_TESTS)
  enable_testing()
  add_subdirectory(tests)
endif()
