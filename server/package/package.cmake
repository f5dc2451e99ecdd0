# Rules for `cmake --install` and for the Debian packages that `cpack` builds. The components are:
#   program  the program, its manual page, shell completions and systemd units
#   debian   the configuration file and documentation, which only the package installs
#   consul   symlinks named `consul`; optional, because they would hide Consul's own program
include(GNUInstallDirs)
set(here ${CMAKE_CURRENT_LIST_DIR})
set(CMAKE_INSTALL_DEFAULT_COMPONENT_NAME program)
set(CMAKE_INSTALL_DEFAULT_DIRECTORY_PERMISSIONS OWNER_READ OWNER_WRITE OWNER_EXECUTE GROUP_READ GROUP_EXECUTE WORLD_READ WORLD_EXECUTE)

# Installs the output of `command` as `file`. The remaining arguments are passed to install().
function(install_output file command)
  if(file MATCHES "\\.gz$")
    string(APPEND command " COMMAND gzip -9n")
  endif()
  get_filename_component(directory ${file} DIRECTORY)
  set(root "\$ENV{DESTDIR}\${CMAKE_INSTALL_PREFIX}")
  install(CODE "file(MAKE_DIRECTORY \"${root}/${directory}\")
    execute_process(COMMAND ${command} OUTPUT_FILE \"${root}/${file}\" COMMAND_ERROR_IS_FATAL ANY)" ${ARGN})
endfunction()

set(program "\"${CMAKE_BINARY_DIR}/proconsul\"")
set(completions ${CMAKE_INSTALL_DATADIR}/bash-completion/completions)
install(TARGETS proconsul RUNTIME DESTINATION ${CMAKE_INSTALL_BINDIR})
install(FILES ${here}/proconsul.service ${here}/proconsul.socket DESTINATION lib/systemd/system)
install(FILES ${here}/patroni-instance.conf DESTINATION lib/systemd/system/patroni@.service.d RENAME proconsul.conf)
install_output(${CMAKE_INSTALL_MANDIR}/man1/proconsul.1.gz "${program} manual")
install_output(${completions}/proconsul "${program} completion bash")
install_output(${CMAKE_INSTALL_DATADIR}/zsh/vendor-completions/_proconsul "${program} completion zsh")
install_output(${CMAKE_INSTALL_DATADIR}/fish/vendor_completions.d/proconsul.fish "${program} completion fish")

set(debian COMPONENT debian EXCLUDE_FROM_ALL)
install(FILES ${here}/proconsul.hcl DESTINATION /etc/proconsul.d ${debian})
install(FILES README.md DESTINATION ${CMAKE_INSTALL_DOCDIR} ${debian})
if(TARGET llhttp_sources) # The program contains llhttp, so the package must carry its license.
  file(GLOB llhttp_terms /usr/share/doc/node-llhttp/copyright)
endif()
install_output(${CMAKE_INSTALL_DOCDIR}/copyright "cat \"${here}/copyright\" ${llhttp_terms}" ${debian})
install(DIRECTORY docs DESTINATION ${CMAKE_INSTALL_DOCDIR} ${debian})
install_output(${CMAKE_INSTALL_DOCDIR}/changelog.gz "cat \"${here}/changelog\"" ${debian})

function(install_alias directory name target)
  set(directory "\$ENV{DESTDIR}\${CMAKE_INSTALL_PREFIX}/${directory}")
  install(CODE "file(MAKE_DIRECTORY \"${directory}\")
    file(CREATE_LINK ${target} \"${directory}/${name}\" SYMBOLIC)" COMPONENT consul EXCLUDE_FROM_ALL)
endfunction()
install_alias(${CMAKE_INSTALL_BINDIR} consul proconsul)
install_alias(${CMAKE_INSTALL_MANDIR}/man1 consul.1.gz proconsul.1.gz)
install_alias(${completions} consul proconsul)
install_alias(${CMAKE_INSTALL_DATADIR}/doc proconsul-consul proconsul)

set(CPACK_GENERATOR DEB)
set(CPACK_STRIP_FILES ON)
set(CPACK_VERBATIM_VARIABLES ON)
set(CPACK_PACKAGE_CONTACT "The Proconsul developers <developers@proconsul.example>" CACHE STRING "The packages' maintainer")
set(CPACK_PACKAGE_DESCRIPTION_SUMMARY "lock manager and service registry for PostgreSQL")
set(CPACK_DEB_COMPONENT_INSTALL ON)
set(CPACK_COMPONENT_PROGRAM_GROUP main)
set(CPACK_COMPONENT_DEBIAN_GROUP main)
set(CPACK_DEBIAN_FILE_NAME DEB-DEFAULT)
set(CPACK_DEBIAN_COMPRESSION_TYPE xz)
set(CPACK_DEBIAN_PACKAGE_SECTION database)
set(CPACK_DEBIAN_PACKAGE_CONTROL_STRICT_PERMISSION ON)

set(CPACK_DEBIAN_MAIN_PACKAGE_NAME proconsul)
set(CPACK_DEBIAN_MAIN_DESCRIPTION "Proconsul answers Patroni, PgBouncer and applications as Consul does: keys,
sessions and locks, services with health checks, and DNS.")
set(CPACK_DEBIAN_MAIN_PACKAGE_SHLIBDEPS ON)
set(CPACK_DEBIAN_MAIN_PACKAGE_DEPENDS adduser)
set(CPACK_DEBIAN_MAIN_PACKAGE_SUGGESTS proconsul-consul)
set(CPACK_DEBIAN_MAIN_PACKAGE_CONTROL_EXTRA ${here}/conffiles ${here}/postinst ${here}/prerm ${here}/postrm)

set(CPACK_DEBIAN_CONSUL_PACKAGE_NAME proconsul-consul)
set(CPACK_DEBIAN_CONSUL_DESCRIPTION "This package gives Proconsul the name consul, for scripts and runbooks.
Installing Consul's own package removes it.")
set(CPACK_DEBIAN_CONSUL_PACKAGE_DEPENDS "proconsul (= ${PROJECT_VERSION})")
set(CPACK_DEBIAN_CONSUL_PACKAGE_CONFLICTS consul)
set(CPACK_DEBIAN_CONSUL_PACKAGE_SOURCE proconsul)
include(CPack)
