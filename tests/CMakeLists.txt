# Tests written in C. Each test_*.c under tests/unit is one cmocka program, and ctest runs them all.
pkg_check_modules(CMOCKA QUIET IMPORTED_TARGET cmocka)
if(NOT CMOCKA_FOUND)
  message(FATAL_ERROR "cmocka is missing. Debian: apt-get install libcmocka-dev "
                      "(or configure with -DPROCONSUL_TESTS=OFF)")
endif()

# The tests link the fortified modules. Their own code is not fortified, because it replaces some of
# the C library's functions.
add_compile_options(-U_FORTIFY_SOURCE)
if(CMAKE_CROSSCOMPILING)
  # Only the modules must be the released code. This shortens the build of the tests considerably.
  add_compile_options(-O0 -g0)
  add_link_options(-s)
endif()

# tests/unit mirrors the source tree, and a test links the module of its directory. The fixtures
# listed here assemble several modules, so a test that includes one links the whole program.
set(WHOLE_PROGRAM_FIXTURES "support/(agent_fixture|http_client|http_fixture|records_fixture|relay_fixture)[.]h")
file(GLOB_RECURSE UNIT_TESTS CONFIGURE_DEPENDS RELATIVE ${CMAKE_CURRENT_SOURCE_DIR}/unit unit/test_*.c)
foreach(path IN LISTS UNIT_TESTS)
  set(source ${CMAKE_CURRENT_SOURCE_DIR}/unit/${path})
  get_filename_component(name ${path} NAME_WE)
  get_filename_component(directory ${path} DIRECTORY)
  string(MAKE_C_IDENTIFIER ${directory} module)
  file(STRINGS ${source} needs_whole_program LIMIT_COUNT 1 REGEX ${WHOLE_PROGRAM_FIXTURES})
  add_executable(${name} ${source})
  if(directory STREQUAL "sim")
    string(REPLACE "test_" "" part ${name})
    target_sources(${name} PRIVATE sim/${part}.c)
    set(module raft)
  elseif(needs_whole_program)
    set(module server_cli)
  endif()
  target_link_libraries(${name} PRIVATE module::${module} PkgConfig::CMOCKA)
  if(directory MATCHES "^dns/")
    target_link_libraries(${name} PRIVATE state) # The fixture registers services.
  endif()
  if(name MATCHES "^test_gossip_wire$")
    target_compile_definitions(${name} PRIVATE GOSSIP_VECTORS="${CMAKE_CURRENT_SOURCE_DIR}/gossip/vectors")
  endif()
  if(name MATCHES "^test_server_(mux|bridge)$")
    target_compile_definitions(${name} PRIVATE NET_VECTORS="${CMAKE_CURRENT_SOURCE_DIR}/wire/rpc-vectors")
  endif()
  add_test(NAME ${name} COMMAND ${name})
  # Tests that wait on sockets can time out on a busy machine. tests/tally.py retries a failed test
  # once, but only if it has this label.
  file(STRINGS ${source} sockets LIMIT_COUNT 1
       REGEX "uv_run|<sys/socket.h>|(http|agent|records|relay|replica|tls)_(fixture|client)[.]h|dns_recursors[.]h")
  if(sockets)
    set_tests_properties(${name} PROPERTIES LABELS sockets)
  endif()
  if(name MATCHES "^test_server_(membership|recovery|replica|http_stream)$")
    set_tests_properties(${name} PROPERTIES COST 60) # about 60 s; ctest starts these first
  endif()
  if(PROCONSUL_SANITIZE MATCHES "thread")
    set_tests_properties(${name} PROPERTIES ENVIRONMENT
      "TSAN_OPTIONS=suppressions=${CMAKE_CURRENT_SOURCE_DIR}/tsan.supp")
  endif()
endforeach()

file(GLOB SIM_SOURCES CONFIGURE_DEPENDS sim/*.c)
if(SIM_SOURCES)
  add_executable(sim ${SIM_SOURCES})
  target_link_libraries(sim PRIVATE reconcile)
  add_test(NAME sim_core COMMAND sim --core --seeds 1000)
  add_test(NAME sim_tcp COMMAND sim --core --tcp --seeds 500)
  add_test(NAME sim_full COMMAND sim --seeds 2000 --jobs 2)
  set_tests_properties(sim_full PROPERTIES PROCESSORS 2)
  add_test(NAME sim_fleet COMMAND sim --fleet --seeds 200)
  add_test(NAME sim_replay COMMAND sh ${CMAKE_CURRENT_SOURCE_DIR}/sim/test_replay.sh $<TARGET_FILE:sim>)
endif()

# The site simulator runs whole agents. Each WRAP in its sources replaces a function at link time.
file(GLOB SITE_SOURCES CONFIGURE_DEPENDS sim/site/*.c)
add_library(site OBJECT ${SITE_SOURCES})
target_link_libraries(site PUBLIC role)
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${SITE_SOURCES})
foreach(source IN LISTS SITE_SOURCES)
  file(STRINGS ${source} wraps REGEX "^WRAP[(]")
  list(TRANSFORM wraps REPLACE "^WRAP[(][^,]*, ([a-z0-9_]+),.*" "LINKER:--wrap=\\1")
  target_link_options(site INTERFACE ${wraps})
endforeach()
add_executable(site_sim)
target_link_libraries(site_sim PRIVATE site)
add_test(NAME sim_site COMMAND site_sim --seeds 24)
add_test(NAME sim_site_acl COMMAND site_sim --acl --rule on --first 25 --seeds 6)
# In this seed, the agents still list a former server as alive after all servers were rebuilt.
add_test(NAME sim_site_rebuilt COMMAND site_sim --seed 1097)
add_test(NAME sim_site_balancer COMMAND site_sim --setup balancer --seeds 6)
add_test(NAME sim_site_replace COMMAND site_sim --setup balancer --fault replace --seeds 2)
add_test(NAME sim_site_files COMMAND site_sim --setup files --acl --seeds 3)
# Faults that must not cause a failover. The mutation tests run further ones without a defect.
add_test(NAME sim_site_checkpoints COMMAND site_sim --fault checkpoints --seeds 4)
add_test(NAME sim_site_election COMMAND site_sim --fault election --seeds 6)
add_test(NAME sim_site_slow COMMAND site_sim --fault slow --seeds 6)
add_test(NAME sim_site_lag COMMAND site_sim --fault lag --seeds 2)
add_test(NAME sim_site_stall COMMAND site_sim --fault stall --seeds 6)
add_test(NAME sim_site_frozen COMMAND site_sim --fault frozen --seeds 4)
add_test(NAME sim_site_star COMMAND site_sim --fault star --seeds 4)
add_test(NAME sim_site_settings COMMAND site_sim --fault reboot --random-settings --seeds 4)
add_test(NAME sim_site_mixed COMMAND site_sim --probes --random-settings --seeds 6)
# In this seed, the leader takes a snapshot while the disk of a follower is frozen.
add_test(NAME sim_site_trim COMMAND site_sim --probes --random-settings --seed 2185)
# In this seed, old heartbeats reach a server that is behind when its partition heals.
add_test(NAME sim_site_old_heartbeats COMMAND site_sim --probes --seed 75261)
# In this seed, a server without a leader holds a registration that the agent then sends elsewhere.
add_test(NAME sim_site_delayed_write COMMAND site_sim --probes --random-settings --seed 73822)
add_test(NAME sim_site_fence COMMAND site_sim --fault fence --acl --seeds 6)
add_test(NAME sim_site_move COMMAND site_sim --fault move --seeds 2)
add_test(NAME sim_site_reuse COMMAND site_sim --fault reuse --seeds 3)
add_test(NAME sim_site_replay COMMAND sh ${CMAKE_CURRENT_SOURCE_DIR}/sim/site/test_replay.sh $<TARGET_FILE:site_sim>)

add_test(NAME model_early_failover COMMAND sh ${CMAKE_CURRENT_SOURCE_DIR}/model/check.sh)

# gossip_sim tests the gossip protocol by running many members in one process.
add_executable(gossip_sim gossip/gossip_sim.c)
target_link_libraries(gossip_sim PRIVATE gossip_core)
add_executable(gossip_member gossip/gossip_member.c) # for tests/e2e/test_gossip.py
target_link_libraries(gossip_member PRIVATE gossip)
add_test(NAME gossip_stories COMMAND gossip_sim stories 1 100)
add_test(NAME gossip_pool COMMAND gossip_sim pool 100 0 0)
add_test(NAME gossip_cut COMMAND gossip_sim cut 50 1 60 1)
add_test(NAME gossip_halves COMMAND gossip_sim cut 50 25 60 1)

# Benchmark programs in tests/bench. ctest does not run them, but they are always built so that
# they keep compiling.
add_executable(bench_wal bench/bench_wal.c)
target_link_libraries(bench_wal PRIVATE raft)
add_executable(bench_echo bench/bench_echo.c)
add_executable(bench_floor bench/bench_floor.c)
target_link_libraries(bench_floor PRIVATE Threads::Threads)
add_executable(bench_clients bench/bench_clients.c)

if(PROCONSUL_FUZZ)
  file(GLOB FUZZ_TARGETS CONFIGURE_DEPENDS fuzz/fuzz_*.c)
  add_custom_target(fuzzers) # builds only the fuzz targets
  foreach(source IN LISTS FUZZ_TARGETS)
    get_filename_component(name ${source} NAME_WE)
    add_executable(${name} ${source})
    target_link_libraries(${name} PRIVATE cli PkgConfig::CMOCKA)
    target_link_options(${name} PRIVATE -fsanitize=fuzzer)
    add_dependencies(fuzzers ${name})
  endforeach()
endif()

# sim_mutants is the simulator with deliberate defects, each inactive until it is selected by name
# (tests/sim/mutants/run). weave.py inserts the defects into copies of the sources, so they never
# reach the released program.
find_package(Python3 3.11 COMPONENTS Interpreter QUIET)
set(MUTANTS_DIR ${CMAKE_CURRENT_SOURCE_DIR}/sim/mutants)
set(MUTANT_FILES "")
if(SIM_SOURCES AND Python3_FOUND)
  execute_process(COMMAND ${Python3_EXECUTABLE} ${MUTANTS_DIR}/weave.py --files OUTPUT_VARIABLE MUTANT_FILES
                  OUTPUT_STRIP_TRAILING_WHITESPACE)
endif()
# If weave.py listed no files, the target is not defined and the test step that needs it fails.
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
  foreach(program sim site)
    execute_process(COMMAND ${Python3_EXECUTABLE} ${MUTANTS_DIR}/weave.py --files ${program} OUTPUT_VARIABLE copies
                    OUTPUT_STRIP_TRAILING_WHITESPACE)
    string(REPLACE "\n" ";" copies "${copies}")
    list(TRANSFORM copies PREPEND ${CMAKE_CURRENT_BINARY_DIR}/woven/)
    add_executable(${program}_mutants EXCLUDE_FROM_ALL ${copies} sim/mutants/mutant.c)
  endforeach()
  target_sources(sim_mutants PRIVATE ${SIM_SOURCES})
  target_link_libraries(sim_mutants PRIVATE reconcile)
  target_link_libraries(site_mutants PRIVATE site)
  add_dependencies(sim_mutants site_mutants) # sim/mutants/run needs both.
endif()
