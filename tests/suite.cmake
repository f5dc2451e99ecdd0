# Registers all tests with CTest. Each test has one of the labels default, system, deep, analysis,
# release, dist and current, which docs/internals/testing.md describes. tally.py explains the label
# uncounted.

# Debian's Python modules are installed for /usr/bin/python3, which may not be first in the PATH.
find_program(PYTHON python3 HINTS /usr/bin REQUIRED)
set(PROGRAM $<TARGET_FILE:proconsul>)
set(PYTEST ${PYTHON} -m pytest -q --durations=10)
set(BUILDS ${PROJECT_SOURCE_DIR}/build)
set(ASAN_PROGRAM ${BUILDS}/asan/proconsul)
# A long command that only computes has no deadlines, so it yields to the servers of other tests.
set(NICE nice -n 10)

# proconsul_test(NAME LABEL... [COST seconds] [NEEDS fixture...] COMMAND ...)
# Adds a test that runs in the root of the source tree. CTest starts the tests with the highest COST
# first, so that no long test is still running alone at the end. The long tests mostly wait, so a few
# short ones that only compute have a high COST too, and keep the cores busy meanwhile.
function(proconsul_test name)
  cmake_parse_arguments(PARSE_ARGV 1 test "" COST "NEEDS;COMMAND")
  set(labels ${test_UNPARSED_ARGUMENTS})
  # A test that gets only the CPU time that the others leave can last as long as the whole run.
  set(timeout 10800)
  if(default IN_LIST labels OR system IN_LIST labels)
    set(timeout 900)
  endif()
  add_test(NAME ${name} COMMAND ${test_COMMAND} WORKING_DIRECTORY ${PROJECT_SOURCE_DIR})
  set_tests_properties(${name} PROPERTIES LABELS "${labels}" TIMEOUT ${timeout} COST "${test_COST}"
                       FIXTURES_REQUIRED "${test_NEEDS}" ENVIRONMENT PROCONSUL_BINARY=${PROGRAM})
endfunction()

# proconsul_fixture(NAME [NEEDS fixture...] COMMAND ...)
# Adds a step that CTest runs before the tests that name it in NEEDS.
function(proconsul_fixture name)
  proconsul_test(${name} uncounted COST 1000 ${ARGN})
  set_tests_properties(${name} PROPERTIES FIXTURES_SETUP ${name})
endfunction()

# proconsul_asan_test(NAME LABEL [COST seconds] [NEEDS fixture...] COMMAND ...)
# Repeats the test NAME with the program that has ASan and UBSan.
function(proconsul_asan_test name label)
  set(build build_asan)
  if(label STREQUAL analysis)
    set(build build_asan_analysis)
  endif()
  proconsul_test(asan_${name} ${label} uncounted NEEDS ${build} ${ARGN})
  set_tests_properties(asan_${name} PROPERTIES ENVIRONMENT PROCONSUL_BINARY=${ASAN_PROGRAM})
endfunction()

# --- static checks ---
proconsul_test(format system COST 90 COMMAND ${NICE} sh tests/lint/c.sh format)
proconsul_test(ages default COMMAND sh tests/lint/c.sh ages)
proconsul_test(includes default COST 150 COMMAND ${PYTHON} tests/lint/check_includes.py)
proconsul_test(order default COMMAND ${PYTHON} tests/lint/check_order.py ${CMAKE_NM}
                                     $<TARGET_FILE:server_consensus>)
proconsul_test(docs default COMMAND ${PYTHON} tests/lint/check_docs.py)
proconsul_test(destructive default COMMAND ${PYTHON} tests/lint/destructive.py)
proconsul_test(lint_python system COST 90 COMMAND ${NICE} sh tests/lint/python.sh)
set_tests_properties(format lint_python PROPERTIES TIMEOUT 3600) # They yield to all other tests.
proconsul_test(lint_javascript system COMMAND sh tests/lint/javascript.sh)
proconsul_test(tidy analysis COST 500
               COMMAND ${NICE} sh tests/lint/c.sh tidy ${PROJECT_BINARY_DIR} 60000)

# --- unit tests ---
# These tests need namespaces or socket filters.
set(PRIVILEGED "^test_server_(resolve|relay_outage)$")
# These tests compute for too long in the default tests' build, which is not optimized.
string(CONCAT BULKY "^test_(state_(cost|interrupts)|"
                    "server_(agent_store|consensus_quota|http_(chunks|gzip|listing)))$")
set(THREADED "^test_(wal|kv_store|dns|server)")
# These tests add no threads to those of the others. They are slow under ThreadSanitizer, or start
# threads after a fork, which it does not support.
string(CONCAT NOT_UNDER_TSAN "^test_(dns_(cache|classes|primary|resolver)|wal_damage|"
                             "server_(http_(gzip|listing|stream)|repair|mirror_feed|"
                             "consensus_(quota|unknown)))$")
# These tests compute for so long under ASan that CI has no time to repeat them.
string(CONCAT SLOW_UNDER_ASAN "^test_(dns_(cache|classes|mirror|primary|resolver)|patroni_index|"
                              "wal_damage|state_(authorize|interrupts|journal|limit|random)|"
                              "server_(agent_store|consensus_quota|doubt_rule|mirror|repair)|"
                              "server_(http_(gzip|listing|stream)|mirror_feed|snapshot))$")
foreach(path IN LISTS UNIT_TESTS)
  get_filename_component(name ${path} NAME_WE)
  set(options "")
  if(name MATCHES "^test_(server_(agent|http_gzip)|state_(cost|interrupts|releases))$")
    set(options COST 90)
  elseif(name MATCHES "^test_server_(membership|recovery|consensus|http_stalled|resolve)$")
    set(options COST 60)
  elseif(name MATCHES "^test_(dns_upstream|server_(consensus_.*|feature_level|members|mux_conn))$")
    set(options COST 40)
  endif()

  if(name MATCHES ${PRIVILEGED} OR name MATCHES ${BULKY})
    add_dependencies(programs ${name})
    proconsul_test(${name} system ${options} COMMAND ${name})
  else()
    proconsul_test(${name} default ${options} COMMAND ${name})
    set_property(TEST ${name} APPEND PROPERTY ENVIRONMENT FEW_ROUNDS=1)
    # The default tests run without optimization, which can hide undefined behavior. The repeat also
    # runs the rounds that FEW_ROUNDS omits, so it belongs in CI if there are any.
    set(label analysis)
    file(STRINGS unit/${path} omits_rounds REGEX "unit_rounds[(]")
    if(omits_rounds)
      set(label system)
      add_dependencies(programs ${name})
    endif()
    proconsul_test(optimized_${name} ${label} uncounted ${options} COMMAND ${name})
  endif()
  set(repeat ${options} COMMAND ${BUILDS}/asan/tests/${name})
  if(name MATCHES ${SLOW_UNDER_ASAN})
    list(APPEND asan_analysis_targets ${name})
    proconsul_test(asan_${name} analysis uncounted ${repeat} NEEDS build_asan_analysis)
  else()
    list(APPEND asan_targets ${name})
    proconsul_test(asan_${name} system uncounted ${repeat} NEEDS build_asan)
  endif()
  if(name MATCHES ${THREADED} AND NOT name MATCHES ${NOT_UNDER_TSAN})
    list(APPEND tsan_targets ${name})
    proconsul_test(tsan_${name} analysis uncounted ${options} NEEDS build_tsan
                   COMMAND env TSAN_OPTIONS=suppressions=${CMAKE_CURRENT_SOURCE_DIR}/tools/tsan.supp
                           ${BUILDS}/tsan/tests/${name})
  endif()
endforeach()
# Half of the system tests wait for this build, so it does not yield.
proconsul_fixture(build_asan COMMAND sh tests/build.sh asan ${asan_targets} proconsul
                                     proconsul_defective)
proconsul_fixture(build_asan_analysis NEEDS build_asan
                  COMMAND ${NICE} sh tests/build.sh asan ${asan_analysis_targets} sim gossip_sim
                          gossip_member bench_clients)
proconsul_fixture(build_tsan COMMAND ${NICE} sh tests/build.sh tsan ${tsan_targets} proconsul)

# --- simulators and the model ---
function(proconsul_simulation name label simulator)
  proconsul_test(${name} ${label} COST 35 COMMAND ${NICE} $<TARGET_FILE:${simulator}> ${ARGN})
endfunction()

# The default tests run one seed, because their build is not optimized. The system tests run `more`.
function(proconsul_site_fault name more)
  proconsul_simulation(${name} default site_sim ${ARGN} --seeds 1)
  proconsul_simulation(${name}_more system site_sim ${ARGN} --first 2 --seeds ${more})
endfunction()

function(proconsul_asan_simulation name simulator)
  proconsul_test(asan_${name} analysis uncounted NEEDS build_asan_analysis
                 COMMAND ${NICE} ${BUILDS}/asan/tests/${simulator} ${ARGN})
endfunction()

proconsul_simulation(sim_short default sim --seeds 20)
proconsul_simulation(sim_more system sim --first 21 --seeds 80)
proconsul_simulation(sim_full deep sim --first 101 --seeds 1900)
proconsul_simulation(sim_core system sim --core --seeds 200)
proconsul_simulation(sim_core_full deep sim --core --first 201 --seeds 800)
proconsul_simulation(sim_tcp system sim --core --tcp --seeds 100)
proconsul_simulation(sim_tcp_full deep sim --core --tcp --first 101 --seeds 400)
proconsul_simulation(sim_damage system sim --damage --seeds 300)
proconsul_simulation(sim_damage_full deep sim --damage --first 301 --seeds 1200)
proconsul_simulation(sim_listen system sim --damage --listen --seeds 300)
proconsul_simulation(sim_revert system sim --revert --seeds 300)
proconsul_simulation(sim_revert_full deep sim --revert --first 301 --seeds 1200)
# A reverted server once led the same term twice. This is the seed of the mutant skips_terms_only_once.
proconsul_simulation(sim_revert_term default sim --revert --seed 1500)
proconsul_simulation(sim_rivals system sim --rivals --seeds 300)
proconsul_simulation(sim_rivals_full deep sim --rivals --first 301 --seeds 1700)
proconsul_asan_simulation(sim sim --seeds 100)
proconsul_asan_simulation(sim_core sim --core --seeds 100)
proconsul_test(sim_replay system COMMAND sh tests/sim/test_replay.sh $<TARGET_FILE:sim>)

proconsul_simulation(sim_site_short default site_sim --seeds 1)
proconsul_simulation(sim_site system site_sim --first 2 --seeds 7)
proconsul_simulation(sim_site_full deep site_sim --first 9 --seeds 16)
proconsul_simulation(sim_site_damage system site_sim --fault damage --seeds 2)
proconsul_simulation(sim_site_damage_full deep site_sim --fault damage --first 3 --seeds 6)
proconsul_simulation(sim_site_backup system site_sim --fault backup --acl --seeds 15)
proconsul_simulation(sim_site_entries system site_sim --fault entries --acl --seeds 7)
proconsul_simulation(sim_site_late system site_sim --fault late --check read,exit,state --seeds 2)
proconsul_simulation(sim_site_late_full deep site_sim --fault late --check read,exit,state --acl --first 3 --seeds 10)
proconsul_simulation(sim_site_errors system site_sim --fault errors --seeds 3)
proconsul_simulation(sim_site_fleet system site_sim --fault fleet --seeds 3)
proconsul_simulation(sim_site_fleet_full deep site_sim --fault fleet --first 4 --seeds 9)
# Six consecutive seeds cover each size of the site with both values of raft_multiplier.
proconsul_simulation(sim_site_size system site_sim --fault size --check voter,exit,state --seeds 3)
# Five servers with min_quorum, of which one is replaced while another is down.
proconsul_simulation(sim_site_size_minimum system site_sim --fault size --check voter,exit,state --seed 9)
proconsul_simulation(sim_site_size_full deep site_sim --fault size --check voter,exit,state --first 10 --seeds 15)
proconsul_simulation(sim_site_removal system site_sim --fault removal --check voter,exit,state --seeds 3)
proconsul_simulation(sim_site_acl deep site_sim --acl --rule on --first 25 --seeds 6)
# In this seed, the agents still list a former server as alive after all servers were rebuilt.
proconsul_simulation(sim_site_rebuilt deep site_sim --seed 1097)
proconsul_simulation(sim_site_readers deep site_sim --fault readers --layout dedicated --seeds 6)
proconsul_site_fault(sim_site_names 3 --fault names)
proconsul_simulation(sim_site_balancer deep site_sim --setup balancer --seeds 6)
proconsul_simulation(sim_site_replace deep site_sim --setup balancer --fault replace --seeds 2)
proconsul_simulation(sim_site_files deep site_sim --setup files --acl --seeds 3)
# Faults that must not cause a failover. The mutation tests run further ones without a defect.
proconsul_simulation(sim_site_checkpoints deep site_sim --fault checkpoints --seeds 4)
proconsul_simulation(sim_site_election deep site_sim --fault election --seeds 6)
proconsul_simulation(sim_site_slow deep site_sim --fault slow --seeds 6)
proconsul_simulation(sim_site_lag deep site_sim --fault lag --seeds 2)
proconsul_simulation(sim_site_power deep site_sim --fault power --seeds 6)
proconsul_simulation(sim_site_stall deep site_sim --fault stall --seeds 6)
proconsul_simulation(sim_site_frozen deep site_sim --fault frozen --seeds 4)
proconsul_site_fault(sim_site_link 1 --fault link --layout combined --acl)
proconsul_site_fault(sim_site_snapshot 2 --fault snapshot)
proconsul_site_fault(sim_site_starve 1 --fault starve --acl)
proconsul_simulation(sim_site_stutter system site_sim --fault stutter --seeds 3)
proconsul_simulation(sim_site_stutter_full deep site_sim --fault stutter --first 4 --seeds 12)
proconsul_simulation(sim_site_star deep site_sim --fault star --seeds 4)
proconsul_simulation(sim_site_settings deep site_sim --fault reboot --random-settings --seeds 4)
proconsul_simulation(sim_site_mixed deep site_sim --probes --random-settings --seeds 6)
# In this seed, the leader takes a snapshot while the disk of a follower is frozen.
proconsul_simulation(sim_site_trim deep site_sim --probes --random-settings --seed 2185)
# In this seed, old heartbeats reach a server that is behind when its partition heals.
proconsul_simulation(sim_site_old_heartbeats deep site_sim --probes --layout dedicated --seed 75261)
# In this seed, a server without a leader holds a registration that the agent then sends elsewhere.
proconsul_simulation(sim_site_delayed_write deep site_sim --probes --random-settings --layout dedicated --seed 73822)
# In this seed, a registration times out, and commits after the role has changed back.
proconsul_simulation(sim_site_late_commit deep site_sim --seed 931547)
# In these seeds, an agent is killed before a slow or a full disk has taken a registration.
proconsul_simulation(sim_site_unsaved_slow deep site_sim --probes --random-settings --seed 910627)
proconsul_simulation(sim_site_unsaved_full deep site_sim --seed 941186)
# In this seed, one server sees a dead server as failed, and the other sees it as left.
proconsul_simulation(sim_site_failed_or_left deep site_sim --seed 940038)
proconsul_simulation(sim_site_forge system site_sim --fault forge --seeds 2)
proconsul_site_fault(sim_site_unseen 1 --fault unseen)
set(doubt site_sim --fault doubt --rule on --layout dedicated)
proconsul_simulation(sim_site_doubt system ${doubt} --seeds 1)
proconsul_simulation(sim_site_doubt_files deep ${doubt} --setup files --acl --seeds 3)
proconsul_simulation(sim_site_doubt_balancer deep ${doubt} --setup balancer --seeds 3)
set(overdue site_sim --fault overdue --rule on --layout dedicated)
proconsul_simulation(sim_site_overdue system ${overdue} --seeds 1)
proconsul_simulation(sim_site_overdue_files deep ${overdue} --setup files --acl --first 2 --seeds 4)
proconsul_simulation(sim_site_crowd deep site_sim --fault crowd --rule on --layout dedicated --seed 1)
proconsul_site_fault(sim_site_change 2 --fault change)
proconsul_simulation(sim_site_change_acl deep site_sim --fault change --acl --first 4 --seeds 9)
proconsul_simulation(sim_site_change_files deep site_sim --fault change --setup files --acl --seeds 6)
proconsul_simulation(sim_site_change_balancer deep site_sim --fault change --setup balancer --seeds 3)
proconsul_simulation(sim_site_move system site_sim --fault move --seeds 2)
proconsul_simulation(sim_site_empty system site_sim --fault empty --seeds 3)
proconsul_simulation(sim_site_reuse deep site_sim --fault reuse --seeds 3)
proconsul_test(sim_site_replay system
               COMMAND sh tests/sim/site/test_replay.sh $<TARGET_FILE:site_sim>)

proconsul_simulation(sim_fence default fence_sim --seeds 500)
proconsul_simulation(sim_fence_full deep fence_sim --first 501 --seeds 15000)

function(proconsul_gossip_simulation name label)
  proconsul_simulation(${name} ${label} gossip_sim ${ARGN})
  proconsul_asan_simulation(${name} gossip_sim ${ARGN})
endfunction()
proconsul_gossip_simulation(gossip_cut default cut 50 1 60 1)
proconsul_gossip_simulation(gossip_halves system cut 50 25 60 1)
proconsul_gossip_simulation(gossip_pool system pool 100 0 0)
proconsul_gossip_simulation(gossip_stories system stories 1 100)

proconsul_test(mutants deep COST 500 COMMAND ${NICE} ${PYTHON} tests/sim/mutants/run
                                             ${CMAKE_CURRENT_BINARY_DIR}/sim_mutants)
proconsul_test(guarantees deep COST 500 COMMAND ${PYTHON} tests/sim/mutants/run --tests
                                                ${CMAKE_CURRENT_BINARY_DIR}/proconsul_mutants)

# --- fuzzers ---
proconsul_fixture(build_fuzz COMMAND ${NICE} sh tests/build.sh fuzz fuzzers)
foreach(source IN LISTS FUZZ_TARGETS)
  get_filename_component(name ${source} NAME_WE)
  proconsul_test(${name} analysis NEEDS build_fuzz
                 COMMAND sh tests/fuzz/run.sh ${BUILDS}/fuzz/tests/${name} 30)
  # A fuzzer runs for a fixed time, so it needs a whole core. run.sh counts four jobs for each.
  set_tests_properties(${name} PROPERTIES PROCESSORS 4)
endforeach()

# --- recordings of Consul 1.8.7 ---
set(CASES tests/conformance)
function(proconsul_recording name label runner)
  proconsul_test(recorded_${name} ${label} COST 70
                 COMMAND ${PYTHON} ${CASES}/${runner} --binary ${PROGRAM} ${ARGN})
  set(asan_label analysis)
  if(label STREQUAL default)
    set(asan_label system)
  endif()
  proconsul_asan_test(recorded_${name} ${asan_label} COST 70
                      COMMAND ${PYTHON} ${CASES}/${runner} --binary ${ASAN_PROGRAM} ${ARGN})
endfunction()

# Replays the ACL cases on a server whose "acl" block has the JSON members `settings`.
function(proconsul_acl_recording name settings)
  set(config "{\"session_ttl_min\": \"5s\", \"acl\": {\"enabled\": true, ${settings}}}")
  proconsul_recording(${name} system run-http --config ${config} --wait 60 -j 1 ${ARGN}
                      ${CASES}/http-acl)
endfunction()

proconsul_recording(http default run-http --config [[{"session_ttl_min": "5s"}]] --wait 60 -j 8
                    ${CASES}/http ${CASES}/http-query)
# The cases that need other settings share one server.
file(READ conformance/http/kv/config-kv-limit.json case)
string(JSON config GET "${case}" config)
proconsul_recording(http_settings system run-http --config ${config} --config-cases --wait 60
                    ${CASES}/http)
set(token 00000000-0000-4000-8000-0000000000aa)
string(CONFIGURE [["tokens": {"master": "@token@", "agent": "@token@",
                              "agent_master": "00000000-0000-4000-8000-0000000000bb"}]] tokens)
set(deny [["default_policy": "deny"]])
proconsul_acl_recording(http_acl "${deny}, ${tokens}" --token ${token} ${CASES}/http-query-acl)
proconsul_acl_recording(http_acl_allow "\"enable_key_list_policy\": true, ${tokens}"
                        --token ${token} --config-cases --section allow)
proconsul_acl_recording(http_acl_bootstrap ${deny} --config-cases --section bootstrap)
proconsul_recording(dns default run-dns)
proconsul_recording(dns_acl system run-dns --dir ${CASES}/dns-acl)
proconsul_recording(dns_query system run-dns --dir ${CASES}/dns-query)
proconsul_recording(cli system run-cli)

proconsul_test(regex_as_in_go deep COMMAND ${NICE} sh -c
               "go run ${CASES}/regex/cases.go 1 1000000 | $<TARGET_FILE:regex_compare>")

# --- failed allocations ---
set(RECORDING_PROGRAM $<TARGET_FILE:proconsul_recording>)
# Runs a command, and makes each allocation fail in the log entries that its servers have applied.
function(proconsul_allocation_test name)
  proconsul_test(allocations_${name} analysis uncounted COST 200
                 COMMAND sh tests/sim/allocations/run.sh $<TARGET_FILE:replay_allocations> ${ARGN})
  set_tests_properties(allocations_${name} PROPERTIES ENVIRONMENT PROCONSUL_BINARY=${RECORDING_PROGRAM})
endfunction()

proconsul_allocation_test(http ${PYTHON} ${CASES}/run-http --binary ${RECORDING_PROGRAM}
                          --config [[{"session_ttl_min": "5s"}]] --wait 60 -j 8
                          ${CASES}/http ${CASES}/http-query)
foreach(path acl/test_newer_acl api/test_newer_catalog storage/test_allocations
             storage/test_restore_keys)
  string(REGEX REPLACE ".*/test_" "" name ${path})
  proconsul_allocation_test(${name} ${PYTEST} tests/e2e/${path}.py --label=system)
endforeach()
foreach(path primary/test_primary_name primary/test_living_holder readers/test_readers)
  string(REGEX REPLACE ".*/test_" "" name ${path})
  proconsul_allocation_test(${name} ${PYTEST} tests/e2e/${path}.py --label=default)
endforeach()

# --- tests in Python ---
# These files take most of a minute, or more.
string(CONCAT SLOW_FILES "test_(acl.*|alerts|asking|bootstrap|client_dns|cluster|container|damage|"
              "datacenters|demo|disk|dns_(clients|faults|recipes)|doctor|encryption|"
              "fence_(controls|failover|generated|layouts)|"
              "explain|failure_detection|fleet|founding|gossip|growth|harness|manual|membership|"
              "migration|network|package|partition|patroni|pause|prediction|rejoin|rpc|soak|spool|"
              "site_removal|streaming|paused_server|tls|tutorial|upgrade|wan|.*guides?)[.]py$")
# The deep, release or dist tests of these files take ten minutes or more.
string(CONCAT SLOWEST_FILES "/test_(ansible.*|container|etcd_guide|migration_guide|prediction_live|"
              "fence_broken|release_files|runbooks|schedules)[.]py$")
# CI repeats these files under ASan and UBSan: keys, sessions, DNS, agents and restarts. The label
# analysis repeats the other end-to-end tests, except those in NOT_UNDER_ASAN.
string(CONCAT ASAN_IN_CI "/test_(cluster|session_moves|client_dns|dns_decoder|primary_name|"
              "agent|client_agent|restart|archive|overlap|store_faults|store_outage)[.]py$")
# These files measure memory, replace the allocator, depend on the speed of the program, or do not
# run the built one.
string(CONCAT NOT_UNDER_ASAN "^e2e/(packaging|guides)/|"
              "/test_(allocations|budget|fleet|growth|lossy|prediction_live|soak|spool|trickle)[.]py$")
# The fixtures that a test needs, by the name of the test.
set(NEEDS_harness_system build_asan)
set(NEEDS_e2e_dns_recipes_system unpack_resolvers)
set(NEEDS_e2e_dns_faults_deep unpack_resolvers)
set(NEEDS_e2e_container_deep bare_root)
set(NEEDS_e2e_package_deep bare_root)
set(NEEDS_dist_release_files build_dist bare_root)
set(NEEDS_dist_static build_dist)

# Sets `labels` to the labels of the tests in a file, which conftest.py derives from their markers.
# test_runner.py fails if the two disagree, so no test can be left out.
function(proconsul_pytest_labels path)
  file(READ ${path} text)
  string(REGEX MATCHALL "pytest[.]mark[.](default|system|deep|release)" found "${text}")
  list(TRANSFORM found REPLACE ".*[.]" "")
  if(NOT text MATCHES "\npytestmark = pytest[.]mark[.](default|deep|release)")
    list(APPEND found system)
  endif()
  if(text MATCHES "@needs_consul")
    list(APPEND found release)
  endif()
  if(path MATCHES "^(platforms/)?(release|dist|current)/")
    set(found ${CMAKE_MATCH_2})
  endif()
  list(REMOVE_DUPLICATES found)
  set(labels ${found} PARENT_SCOPE)
endfunction()

file(GLOB_RECURSE PYTEST_FILES CONFIGURE_DEPENDS RELATIVE ${CMAKE_CURRENT_SOURCE_DIR} test_*.py)
foreach(path IN LISTS PYTEST_FILES)
  proconsul_pytest_labels(${path})
  foreach(label IN LISTS labels)
    # For example, e2e/daemon/test_cli.py becomes e2e_cli_default, and tools/test_runner.py
    # becomes runner_default.
    string(REGEX REPLACE "^e2e/[a-z]+/" "e2e/" name ${path})
    string(REGEX REPLACE "^(platforms|stability|tools)/" "" name ${name})
    string(REPLACE "lint/test_reference" "test_reference" name ${name})
    string(REGEX REPLACE "test_(.*)[.]py$" "\\1_${label}" name ${name})
    string(MAKE_C_IDENTIFIER ${name} name)
    set(cost 30)
    if(path MATCHES ${SLOW_FILES})
      set(cost 100)
    endif()
    if(path MATCHES ${SLOWEST_FILES} AND label MATCHES "deep|release|dist")
      set(cost 400)
    endif()
    if(path MATCHES "^(platforms/)?${label}/")
      string(REGEX REPLACE "_${label}$" "" name ${name})
    endif()
    set(needs ${NEEDS_${name}})
    proconsul_test(${name} ${label} COST ${cost} NEEDS ${needs}
                   COMMAND ${PYTEST} tests/${path} --label=${label})
    if(NOT label STREQUAL release AND path MATCHES "^e2e/" AND NOT path MATCHES ${NOT_UNDER_ASAN})
      set(asan_label analysis)
      if(path MATCHES ${ASAN_IN_CI} AND NOT label STREQUAL deep)
        set(asan_label system)
      endif()
      proconsul_asan_test(${name} ${asan_label} COST ${cost} NEEDS ${needs}
                          COMMAND ${PYTEST} tests/${path} --label=${label} -m "not unsanitized")
    endif()
  endforeach()
endforeach()
# `run.sh --consul` runs only those release tests that need real Consul.
foreach(path IN LISTS PYTEST_FILES)
  file(STRINGS ${path} marks REGEX "needs_consul|BOTH_PROGRAMS|mark[.]consul")
  if(marks)
    string(REGEX REPLACE "test_(.*)[.]py$" "\\1_with_consul" name ${path})
    string(MAKE_C_IDENTIFIER ${name} name)
    proconsul_test(${name} consul COMMAND ${PYTEST} tests/${path} -m consul)
  endif()
endforeach()
proconsul_fixture(unpack_resolvers COMMAND sh tests/e2e/dns/unpack_resolvers.sh build/unpacked)

# --- minimal Debian systems: this machine's release, and the other supported one ---
execute_process(COMMAND sh -c [[. /etc/os-release; printf %s "$VERSION_CODENAME"]]
                OUTPUT_VARIABLE this_release)
set(other_release trixie)
if(NOT this_release STREQUAL bookworm)
  set(this_release trixie)
  set(other_release bookworm)
endif()
set(in_other_release sh tests/tools/root.sh run build/${other_release} sh tests/platforms/other_debian.sh)
proconsul_fixture(bare_root COMMAND sh tests/tools/root.sh create build/bare ${this_release})
proconsul_fixture(other_root COMMAND sh tests/tools/root.sh create build/${other_release} ${other_release})
proconsul_fixture(other_install NEEDS other_root COMMAND ${in_other_release} install)
proconsul_fixture(other_build NEEDS other_install COMMAND ${NICE} ${in_other_release} build)
foreach(stage unit e2e)
  proconsul_test(other_release_${stage} deep uncounted COST 100 NEEDS other_build
                 COMMAND ${in_other_release} ${stage})
endforeach()

# --- the release files ---
set(arm64 sh tests/tools/root.sh run build/static sh tests/platforms/dist/arm64.sh)
proconsul_fixture(build_dist
                  COMMAND ${NICE} sh -c "rm -rf build/dist && sh server/package/release.sh build/dist")
proconsul_fixture(build_arm64 NEEDS build_dist COMMAND ${NICE} ${arm64} build)
proconsul_test(arm64_unit dist uncounted COST 500 NEEDS build_arm64 COMMAND ${arm64} unit)
proconsul_test(static_e2e dist uncounted NEEDS build_dist COMMAND sh tests/platforms/dist/static_e2e.sh)
proconsul_test(static_rhel_8 dist uncounted COST 400 NEEDS build_dist
               COMMAND sh tests/platforms/dist/static_e2e.sh rhel-8)

# --- a build with the compiler and the libraries of RHEL 9 ---
proconsul_test(build_rhel_9 release uncounted COST 400 COMMAND sh tests/platforms/rhel_9.sh)

# --- incidents of a fenced cluster, and federation with real Consul ---
set(fenced_incidents tests/bench/incidents --parallel 2 --settings generated
    --only dies,cut-12,cut-30,agent-down,patroni-dead,patroni-down,no-new-connections)
proconsul_test(fenced_incidents release COMMAND ${fenced_incidents} ${PROGRAM})
set(datacenters ${PYTEST} tests/conformance/test_datacenters.py)
proconsul_test(consul_secondary release consul uncounted
               COMMAND sh -uc [[DC2_BINARY=$CONSUL_BINARY "$@"]] sh ${datacenters})
proconsul_test(consul_primary release consul uncounted
               COMMAND sh -uc [[DC2_BINARY=$PROCONSUL_BINARY PROCONSUL_BINARY=$CONSUL_BINARY "$@"]]
                       sh ${datacenters})

# --- the current releases of other software, which `run.sh --current` has fetched ---
# proconsul_current_test(PATH COST [PYTEST_ARGUMENT...])
# Repeats the tests in tests/PATH.py with the current Patroni, PostgreSQL and PgBouncer.
function(proconsul_current_test path cost)
  string(REGEX REPLACE ".*/test_" "current_" name ${path})
  proconsul_test(${name} current COST ${cost}
                 COMMAND sh tests/platforms/current.sh all ${PYTEST} tests/${path}.py ${ARGN})
endfunction()

# Some tests run with both the installed and a recent Patroni, which are the same here. The patterns
# select one of the two.
# Failovers
proconsul_current_test(e2e/patroni/test_patroni 200)
proconsul_current_test(e2e/patroni/test_partition 50)
proconsul_current_test(e2e/fence/test_install 90 -m system)
proconsul_current_test(e2e/fence/test_fence_failover 300)
proconsul_current_test(e2e/fence/test_fence_controls 200)
proconsul_current_test(e2e/fence/test_fence_asynchronous 80)
proconsul_current_test(e2e/patroni/test_client_timeouts 60 -k pgbouncer)
proconsul_current_test(e2e/patroni/test_steady_primary 220)
proconsul_current_test(e2e/patroni/test_server_restart 30)
proconsul_current_test(e2e/patroni/test_refused_patroni 100)
proconsul_current_test(e2e/patroni/test_rejoin_patroni 150)
proconsul_current_test(e2e/patroni/test_restore_patroni 220)
proconsul_current_test(e2e/api/test_clients 10 -k python_consul)
# Names
proconsul_current_test(e2e/doubt/test_asking_patroni 150 -k "not installed")
proconsul_current_test(e2e/doubt/test_asking_former_members 250 -k "not False")
proconsul_current_test(e2e/primary/test_other_member_patroni 200 -k "not False")
proconsul_current_test(e2e/readers/test_readers_patroni 310 -k "not installed")
proconsul_current_test(e2e/primary/test_living_holder_patroni 70)
proconsul_current_test(e2e/patroni/test_maintenance_patroni 40)
proconsul_current_test(e2e/primary/test_service_files_patroni 80)
proconsul_current_test(e2e/patroni/test_unsaved_registration 40)
proconsul_current_test(e2e/primary/test_autobase 60 -k real_patroni)
proconsul_current_test(e2e/dns/test_dns_recipes 70 -k PgBouncer)
set_tests_properties(current_dns_recipes PROPERTIES FIXTURES_REQUIRED unpack_resolvers)
proconsul_current_test(e2e/dns/test_dns_cookies 60 -m deep)
# Early failover
proconsul_test(current_fenced_incidents current COST 300
               COMMAND sh tests/platforms/current.sh all ${fenced_incidents} ${PROGRAM})
# The status
proconsul_current_test(e2e/diagnostics/test_prediction_live 260 -k "scenes_with_patroni_4 or one_name")
proconsul_current_test(e2e/diagnostics/test_evidence_patroni 400 -k "not without")
proconsul_current_test(e2e/diagnostics/test_explain 100)
proconsul_current_test(e2e/diagnostics/test_ordinary_week 230)
# The guides
proconsul_current_test(e2e/guides/test_tutorial 270 -m "not default")
proconsul_current_test(e2e/guides/test_applications_guide 70)
proconsul_current_test(e2e/guides/test_standby_guide 60)
proconsul_current_test(e2e/guides/test_drivers 400)
proconsul_current_test(e2e/guides/test_cut_over 200)
proconsul_current_test(e2e/guides/test_etcd_guide 100 -k recent_patroni)
proconsul_current_test(e2e/guides/test_live_guides 500)
proconsul_current_test(release/test_site_guides 470)
# This guide upgrades Patroni and PostgreSQL, so it begins with the installed releases.
proconsul_test(current_maintenance_guide current COST 460
               COMMAND sh tests/platforms/current.sh pgbouncer ${PYTEST} tests/release/test_maintenance_guide.py)

# The newest compiler and libraries
proconsul_fixture(build_current COMMAND ${NICE} sh tests/platforms/current.sh build)
foreach(path IN LISTS UNIT_TESTS)
  get_filename_component(name ${path} NAME_WE)
  proconsul_test(current_${name} current NEEDS build_current COMMAND ${BUILDS}/current/tests/${name})
endforeach()
foreach(name tls auto_encrypt renewal)
  proconsul_test(current_${name} current COST 100 NEEDS build_current
                 COMMAND env PROCONSUL_BINARY=${BUILDS}/current/proconsul
                         ${PYTEST} tests/e2e/tls/test_${name}.py -m "not consul")
endforeach()

# --- tests that need the whole machine ---
# The ordinary week overloads all cores on purpose. Other tests would add to that load until the
# site is no longer healthy, and would be starved themselves.
set_tests_properties(e2e_ordinary_week_deep asan_e2e_ordinary_week_deep current_ordinary_week
                     PROPERTIES RUN_SERIAL TRUE)
