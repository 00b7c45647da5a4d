services:
  tool:
    extends: {file: base.yaml, service: server}
    hostname: toolbox
    user: "101:999"
    working_dir: /tmp
    read_only: true
    tmpfs: [/tmp]
    shm_size: 16m
    env_file: tool.env
    extra_hosts: ["legacy.example.test:192.0.2.7"]
    sysctls: {net.core.somaxconn: 777}
    ulimits: {nofile: 999, nproc: 999}
    secrets: [token]
    configs: [{source: settings, target: /etc/tool.env}]
secrets:
  token: {file: token.txt}
configs:
  settings: {file: tool.env}
