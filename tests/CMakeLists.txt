# Builds the tests that are written in C. Each test_*.c under tests/unit is one cmocka program.
# suite.cmake registers them and all other tests with CTest.

if(CMOCKA_VERSION VERSION_GREATER_EQUAL 2)
  # Version 2 deprecates assert_in_range, but version 1 lacks its successors. The second spelling is
  # that of 2.0.1.
  target_compile_definitions(PkgConfig::CMOCKA INTERFACE CMOCKA_DISABLE_DEPRECATION_WARNINGS
                                                         CMOCKA_DISABLE_DEPRECTATION_WARNINGS)
endif()

# The tests link the fortified modules. Their own code is not fortified, because it replaces some of
# the C library's functions.
add_compile_options(-U_FORTIFY_SOURCE)
option(PROCONSUL_OPTIMIZE_TESTS "Compile the tests' own code like the modules" ON)
if(CMAKE_CROSSCOMPILING OR NOT PROCONSUL_OPTIMIZE_TESTS)
  # Only the modules must be the released code. This shortens the build of the tests considerably.
  add_compile_options(-O0 -g0)
  add_link_options(-s)
endif()

# tests/unit mirrors the source tree, and a test links the module of its directory. The fixtures
# listed here assemble several modules, so a test that includes one links the whole program.
set(WHOLE_PROGRAM_FIXTURES "support/(agent_(fixture|steps)|http_client|http_fixture|records_fixture|relay_fixture)[.]h")
file(GLOB_RECURSE UNIT_TESTS CONFIGURE_DEPENDS RELATIVE ${CMAKE_CURRENT_SOURCE_DIR}/unit unit/test_*.c)
foreach(path IN LISTS UNIT_TESTS)
  set(source ${CMAKE_CURRENT_SOURCE_DIR}/unit/${path})
  get_filename_component(name ${path} NAME_WE)
  get_filename_component(directory ${path} DIRECTORY)
  string(MAKE_C_IDENTIFIER ${directory} module)
  file(STRINGS ${source} needs_whole_program LIMIT_COUNT 1 REGEX ${WHOLE_PROGRAM_FIXTURES})
  add_executable(${name} ${source})
  if(PROCONSUL_SANITIZE STREQUAL thread)
    target_sources(${name} PRIVATE tools/tsan_close.c)
  endif()
  if(directory STREQUAL "sim")
    string(REPLACE "test_" "" part ${name})
    target_sources(${name} PRIVATE sim/${part}.c)
    set(module raft)
  elseif(needs_whole_program)
    set(module server_cli)
  endif()
  target_link_libraries(${name} PRIVATE module::${module} PkgConfig::CMOCKA)
  if(directory MATCHES "^(dns|server/state)/") # These tests prepare their state with commands.
    target_link_libraries(${name} PRIVATE module::server_state_commands)
  endif()
  if(name MATCHES "^test_dns_primary$") # It also resolves through the records of the change feed.
    target_link_libraries(${name} PRIVATE module::server_cluster_feed)
  elseif(name MATCHES "^test_state_derived$") # It restarts from snapshots.
    target_link_libraries(${name} PRIVATE module::server_state_snapshot)
  elseif(name MATCHES "^test_readers_timeline$") # It runs the same scripts.
    target_link_libraries(${name} PRIVATE module::server_cluster_feed module::dns_resolver
                          module::server_state_commands)
  endif()
  if(name MATCHES "^test_patroni_documents$")
    target_compile_definitions(${name} PRIVATE PATRONI_RECORDINGS="${CMAKE_CURRENT_SOURCE_DIR}/unit/${directory}/recorded")
  endif()
  if(name MATCHES "^test_server_http_limit$")
    target_compile_definitions(${name} PRIVATE LIMITS_PAGE="${PROJECT_SOURCE_DIR}/docs/reference/limits.md")
  endif()
  if(name MATCHES "^test_gossip_wire$")
    target_compile_definitions(${name} PRIVATE GOSSIP_VECTORS="${CMAKE_CURRENT_SOURCE_DIR}/conformance/gossip/vectors")
  endif()
  if(name MATCHES "^test_server_(mux|bridge)$")
    target_compile_definitions(${name} PRIVATE NET_VECTORS="${CMAKE_CURRENT_SOURCE_DIR}/conformance/wire/rpc-vectors")
  endif()
endforeach()
target_link_options(test_dns_server PRIVATE LINKER:--wrap=bind)

# Writes NAME.inc, which has ENUMERATOR(CONSTANT) for each constant of `enum NAME` in the header. With
# it, the test `target` notices a constant that it does not cover.
function(proconsul_list_enumerators target name header)
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/${header})
  file(READ ${PROJECT_SOURCE_DIR}/${header} text)
  string(REGEX MATCH "enum ${name} {[^}]*" body "${text}")
  string(REGEX MATCHALL "\n    [A-Z0-9_]+" constants "${body}")
  if(NOT constants)
    message(FATAL_ERROR "${header} has no enum ${name}, which ${target} needs.")
  endif()
  list(TRANSFORM constants REPLACE "\n +(.+)" "ENUMERATOR(\\1)\n")
  list(JOIN constants "" content)
  file(CONFIGURE OUTPUT ${name}.inc CONTENT "${content}")
  target_include_directories(${target} PRIVATE ${CMAKE_CURRENT_BINARY_DIR})
endfunction()

# These tests compare the formats with those of the releases. See stability/fixtures/README.md.
proconsul_list_enumerators(test_state_releases command_type server/state/commands/command.h)
target_compile_definitions(test_state_releases PRIVATE RELEASE_FIXTURES="${CMAKE_CURRENT_SOURCE_DIR}/stability/fixtures")
target_compile_definitions(test_state_interrupts PRIVATE RELEASE_FIXTURES="${CMAKE_CURRENT_SOURCE_DIR}/stability/fixtures")
target_link_options(test_state_interrupts PRIVATE LINKER:--wrap=malloc,--wrap=calloc,--wrap=realloc)
proconsul_list_enumerators(test_server_message_bytes message_type server/consensus/message.h)
target_link_options(test_server_message_bytes PRIVATE
                    LINKER:--wrap=uv_now,--wrap=peers_send,--wrap=peers_send_all,--wrap=peers_send_all_lazily)
# stability/fixtures/record links these files with a release. This target only keeps them compiling.
add_library(compatibility_tools OBJECT stability/fixtures/capture.c stability/fixtures/outcomes.c)
target_link_libraries(compatibility_tools PRIVATE module::server_state_commands)

file(GLOB SIM_SOURCES CONFIGURE_DEPENDS sim/*.c)
add_executable(sim ${SIM_SOURCES})
target_link_libraries(sim PRIVATE module::server_state_snapshot)

# The site simulator runs whole agents. Each WRAP in its sources replaces a function at link time.
file(GLOB SITE_SOURCES CONFIGURE_DEPENDS sim/site/*.c)
add_library(site OBJECT ${SITE_SOURCES})
target_link_libraries(site PUBLIC module::server_daemon_server)
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${SITE_SOURCES})
foreach(source IN LISTS SITE_SOURCES)
  file(STRINGS ${source} wraps REGEX "^WRAP[(]")
  list(TRANSFORM wraps REPLACE "^WRAP[(][^,]*, ([a-z0-9_]+),.*" "LINKER:--wrap=\\1")
  target_link_options(site INTERFACE ${wraps})
endforeach()
add_executable(site_sim)
target_link_libraries(site_sim PRIVATE site)

# fence_sim runs the rules of the fence in a model of a Patroni cluster.
file(GLOB FENCE_SOURCES CONFIGURE_DEPENDS sim/fence/*.c)
add_executable(fence_sim ${FENCE_SOURCES})
target_link_libraries(fence_sim PRIVATE module::server_fence)

# gossip_sim tests the gossip protocol by running many members in one process.
add_executable(gossip_sim sim/gossip/gossip_sim.c sim/gossip/gossip_pool.c)
target_link_libraries(gossip_sim PRIVATE module::server_gossip_core)
add_executable(gossip_member sim/gossip/gossip_member.c) # for tests/e2e/gossip/test_gossip.py
target_link_libraries(gossip_member PRIVATE module::server_gossip)

# explain_replay explains a recorded journal.
add_executable(explain_replay tools/explain_replay.c)
target_link_libraries(explain_replay PRIVATE module::server_diagnostics_explain)

# regex_compare compares the regular expression engine with Go's.
add_executable(regex_compare EXCLUDE_FROM_ALL conformance/regex/compare.c)
target_link_libraries(regex_compare PRIVATE module::server_base_regex)

# proconsul_defective is the program with the deliberate defects that test_harness.py selects.
add_executable(proconsul_defective EXCLUDE_FROM_ALL ../server/main.c tools/defects.c tools/sanitizer_options.c)
target_link_libraries(proconsul_defective PRIVATE server_cli)
target_link_options(proconsul_defective PRIVATE LINKER:--wrap=kv_set,--wrap=kv_lock)

# proconsul_recording is the program with a record of the commands that it applies.
# replay_allocations applies them again, and makes each of their allocations fail once.
add_executable(proconsul_recording EXCLUDE_FROM_ALL ../server/main.c sim/allocations/record.c)
target_link_libraries(proconsul_recording PRIVATE server_cli)
target_link_options(proconsul_recording PRIVATE LINKER:--wrap=command_apply)
add_executable(replay_allocations EXCLUDE_FROM_ALL sim/allocations/replay.c)
target_link_libraries(replay_allocations PRIVATE module::server_state_commands)
add_dependencies(replay_allocations proconsul_recording)

# Load generators for the tests and the benchmarks
add_executable(bench_clients bench/bench_clients.c)
add_executable(bench_agents bench/bench_agents.c)
target_link_libraries(bench_agents PRIVATE module::server_daemon)

file(GLOB FUZZ_TARGETS CONFIGURE_DEPENDS fuzz/fuzz_*.c)
if(PROCONSUL_FUZZ)
  add_custom_target(fuzzers) # builds only the fuzz targets
  foreach(source IN LISTS FUZZ_TARGETS)
    get_filename_component(name ${source} NAME_WE)
    add_executable(${name} ${source})
    target_link_libraries(${name} PRIVATE module::server_cli PkgConfig::CMOCKA)
    target_link_options(${name} PRIVATE -fsanitize=fuzzer)
    add_dependencies(fuzzers ${name})
  endforeach()
endif()

# The targets *_mutants are the simulators and the program with deliberate defects, each inactive
# until it is selected by name (tests/sim/mutants/run). weave.py inserts the defects into copies of
# the sources, so they never reach the released program.
find_package(Python3 3.11 COMPONENTS Interpreter QUIET)
set(MUTANTS_DIR ${CMAKE_CURRENT_SOURCE_DIR}/sim/mutants)
set(MUTANT_FILES "")
if(Python3_FOUND)
  execute_process(COMMAND ${Python3_EXECUTABLE} ${MUTANTS_DIR}/weave.py --files OUTPUT_VARIABLE MUTANT_FILES
                  OUTPUT_STRIP_TRAILING_WHITESPACE)
endif()
# If weave.py listed no files, the target is not defined and the test that needs it fails.
if(MUTANT_FILES)
  string(REPLACE "\n" ";" MUTANT_FILES "${MUTANT_FILES}")
  list(TRANSFORM MUTANT_FILES PREPEND ${CMAKE_CURRENT_BINARY_DIR}/woven/ OUTPUT_VARIABLE MUTANT_COPIES)
  list(TRANSFORM MUTANT_FILES PREPEND ${PROJECT_SOURCE_DIR}/ OUTPUT_VARIABLE MUTANT_ORIGINALS)
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${MUTANTS_DIR}/mutants.toml)
  add_custom_command(
    OUTPUT ${MUTANT_COPIES}
    COMMAND ${Python3_EXECUTABLE} ${MUTANTS_DIR}/weave.py ${PROJECT_SOURCE_DIR} ${CMAKE_CURRENT_BINARY_DIR}/woven
            ${MUTANT_FILES}
    DEPENDS ${MUTANTS_DIR}/weave.py ${MUTANTS_DIR}/table.py ${MUTANTS_DIR}/mutants.toml ${MUTANT_ORIGINALS}
    VERBATIM)
  # The copies are generated code, so their warnings are suppressed.
  set_source_files_properties(${MUTANT_COPIES} PROPERTIES COMPILE_OPTIONS "-w")
  # The copies are linked before the libraries, so they replace the original object files.
  foreach(program sim site fence proconsul)
    execute_process(COMMAND ${Python3_EXECUTABLE} ${MUTANTS_DIR}/weave.py --files ${program} OUTPUT_VARIABLE copies
                    OUTPUT_STRIP_TRAILING_WHITESPACE)
    string(REPLACE "\n" ";" copies "${copies}")
    list(TRANSFORM copies PREPEND ${CMAKE_CURRENT_BINARY_DIR}/woven/)
    add_executable(${program}_mutants EXCLUDE_FROM_ALL ${copies} sim/mutants/mutant.c)
  endforeach()
  target_sources(sim_mutants PRIVATE ${SIM_SOURCES})
  target_link_libraries(sim_mutants PRIVATE module::server_state_snapshot)
  target_link_libraries(site_mutants PRIVATE site)
  target_sources(fence_mutants PRIVATE ${FENCE_SOURCES})
  target_link_libraries(fence_mutants PRIVATE module::server_fence)
  target_sources(proconsul_mutants PRIVATE ../server/main.c)
  target_link_libraries(proconsul_mutants PRIVATE server_cli)
  add_dependencies(sim_mutants site_mutants fence_mutants) # sim/mutants/run needs them all.
endif()

# The system tests need only these programs. Optimizing all unit tests would double their build time.
add_custom_target(programs)
add_dependencies(programs proconsul sim site_sim fence_sim gossip_sim gossip_member bench_clients bench_agents explain_replay)

include(suite.cmake)
