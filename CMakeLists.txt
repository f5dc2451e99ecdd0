# Builds the proconsul program, its module libraries and, optionally, the tests.
cmake_minimum_required(VERSION 3.25)
project(proconsul VERSION 1.0.0 LANGUAGES C)

set(CMAKE_C_STANDARD 17)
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
option(PROCONSUL_COVERAGE "Measure line coverage with gcov; see tests/coverage" OFF)
# Off by default, because a newer compiler or library must not break a user's build with a new
# warning. tests/presets turns it on for every development and test build.
option(PROCONSUL_WERROR "Treat compiler warnings as errors" OFF)

add_compile_definitions(_GNU_SOURCE)
add_compile_options(-Wall -Wextra -Wshadow -Wconversion -Wstrict-prototypes
                    -Wmissing-prototypes -Wpointer-arith -Wcast-qual -fno-common
                    -fstack-protector-strong)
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
    add_compile_options("SHELL:-U_FORTIFY_SOURCE -D_FORTIFY_SOURCE=3")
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
  message(FATAL_ERROR "pkg-config is missing. Debian: apt-get install pkg-config")
endif()

function(proconsul_require_version name version minimum)
  if(version VERSION_LESS minimum)
    message(FATAL_ERROR "Proconsul needs ${name} ${minimum} or later, but found version ${version}. "
                        "See docs/how-to/install.md.")
  endif()
endfunction()

# Names the libraries of PkgConfig::<target> by -l options instead of paths. The linker then takes
# their static archives for the program, and the shared libraries for the tests.
macro(proconsul_allow_static target)
  if(PROCONSUL_STATIC)
    set_property(TARGET PkgConfig::${target} PROPERTY INTERFACE_LINK_LIBRARIES
                 ${${target}_STATIC_LDFLAGS})
  endif()
endmacro()

# Defines PkgConfig::<target> from the first of `modules` that is installed. Stops if none is
# installed, or if its version is below `minimum`.
function(proconsul_require target modules minimum debian_package)
  # Search again on every run, so that an upgraded library is noticed.
  unset(${target}_FOUND CACHE)
  pkg_search_module(${target} QUIET IMPORTED_TARGET GLOBAL ${modules})
  if(NOT ${target}_FOUND)
    list(JOIN modules " or " names)
    message(FATAL_ERROR "pkg-config cannot find ${names}. Debian: apt-get install ${debian_package}")
  endif()
  proconsul_require_version(${${target}_MODULE_NAME} "${${target}_VERSION}" ${minimum})
  # Debian 13's msgpack-c.pc names the relative directory "include", which CMake rejects. The
  # headers are on the compiler's default path.
  list(FILTER ${target}_INCLUDE_DIRS INCLUDE REGEX "^/")
  set_property(TARGET PkgConfig::${target} PROPERTY INTERFACE_INCLUDE_DIRECTORIES
               ${${target}_INCLUDE_DIRS})
  proconsul_allow_static(${target})
endfunction()
# A comment names the newest function that the sources use. docs/how-to/install.md lists the same
# versions.
proconsul_require(LIBUV   libuv               1.43   libuv1-dev)     # uv_ip_name
proconsul_require(LMDB    lmdb                0.9.17 liblmdb-dev)    # mdb_txn_id
proconsul_require(JANSSON jansson             2.14   libjansson-dev) # json_object_getn
proconsul_require(CARES   libcares            1.16   libc-ares-dev)  # ares_getaddrinfo
proconsul_require(OPENSSL openssl             3.0    libssl-dev)     # EVP_PKEY_is_a
proconsul_require(NGHTTP2 libnghttp2          1.20   libnghttp2-dev) # ..._set_no_closed_streams
proconsul_require(ZLIB    zlib                1.2.11 zlib1g-dev)     # crc32_z
# Version 6 renamed this module.
proconsul_require(MSGPACK "msgpack-c;msgpack" 3.0    libmsgpack-dev)
set(LLHTTP_MINIMUM 8.1) # the oldest version whose parsing is tested

# Use the distribution's llhttp library if it has one. Debian 12 ships only the sources, in
# node-llhttp, so they are compiled into the program there.
unset(LLHTTP_FOUND CACHE)
pkg_check_modules(LLHTTP QUIET IMPORTED_TARGET GLOBAL libllhttp)
if(LLHTTP_FOUND)
  proconsul_require_version(llhttp "${LLHTTP_VERSION}" ${LLHTTP_MINIMUM})
  proconsul_allow_static(LLHTTP)
  add_library(llhttp ALIAS PkgConfig::LLHTTP)
else()
  find_path(LLHTTP_INCLUDE llhttp.h PATHS /usr/share/include/llhttp NO_DEFAULT_PATH)
  find_path(LLHTTP_SOURCES llhttp.c PATHS /usr/share/llhttp NO_DEFAULT_PATH)
  if(NOT LLHTTP_INCLUDE OR NOT LLHTTP_SOURCES)
    message(FATAL_ERROR "llhttp is missing. Debian 13: apt-get install libllhttp-dev; "
                        "Debian 12: apt-get install node-llhttp")
  endif()
  file(STRINGS ${LLHTTP_INCLUDE}/llhttp.h llhttp_version REGEX "^#define LLHTTP_VERSION_")
  string(REGEX MATCHALL "[0-9]+" llhttp_version "${llhttp_version}")
  list(JOIN llhttp_version . llhttp_version)
  proconsul_require_version(llhttp "${llhttp_version}" ${LLHTTP_MINIMUM})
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
file(STRINGS server/layers.txt lines REGEX "^[^#]")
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

file(GLOB UI_FILES CONFIGURE_DEPENDS server/api/ui/*)
set_source_files_properties(server/api/v1/ui.c PROPERTIES OBJECT_DEPENDS "${UI_FILES}" COMPILE_DEFINITIONS UI_DIR="${PROJECT_SOURCE_DIR}/server/api/ui")

add_executable(proconsul server/main.c)
target_link_libraries(proconsul PRIVATE server_cli)
# Resolve all symbols at startup. This makes the GOT read-only and avoids lookups at run time.
target_link_options(proconsul PRIVATE -Wl,-z,relro,-z,now)
if(PROCONSUL_SANITIZE)
  target_sources(proconsul PRIVATE tests/sanitizer_options.c)
endif()
if(PROCONSUL_STATIC)
  # release.sh reads the map to find the libraries whose licenses it must include.
  target_link_options(proconsul PRIVATE -static-pie -Wl,--gc-sections,-Map=link.map)
  target_compile_definitions(proconsul PRIVATE PROCONSUL_STATIC)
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
