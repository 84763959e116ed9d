# Three coordinators, four servers and a front on one machine. See docs/installing.md.
x-process: &process
  image: ramkeep
  pull_policy: never
  restart: on-failure
  # 30 s above the time that a server has to seal its replicas.
  stop_grace_period: 150s
  # Servers and the front size themselves for this.
  mem_limit: 1536m
  # No swap: a server that swaps loses its lease.
  memswap_limit: 1536m
  ulimits: {nofile: 65536}
  depends_on: {certificates: {condition: service_completed_successfully}}
  environment:
    RAMKEEP_COORDINATORS: c1:7100,c2:7100,c3:7100
    RAMKEEP_PEERS: 1=c1:7100,2=c2:7100,3=c3:7100
    RAMKEEP_NEW_CLUSTER: ${NEW_CLUSTER:-false}
    RAMKEEP_HTTP: 0.0.0.0:7180
    RAMKEEP_HTTP_OPEN: "true"

services:
  certificates:
    image: ramkeep
    pull_policy: never
    working_dir: /etc/ramkeep
    entrypoint: [sh, -ec]
    command:
      - |
        [ -d authority ] || ramkeep cert init
        for name in c1 c2 c3; do [ -d $$name ] || ramkeep cert coordinator $$name; done
        for name in s1 s2 s3 s4; do [ -d $$name ] || ramkeep cert server $$name; done
        [ -d operator ] || ramkeep cert operator operator
        [ -d front ] || ramkeep cert resp front --hosts front,localhost,127.0.0.1
        [ -d app ] || ramkeep cert client app
    volumes: [certificates:/etc/ramkeep]
  c1:
    <<: *process
    command: coordinator --id 1 --listen 0.0.0.0:7100 --certificate /etc/ramkeep/c1 --data journal
    volumes: [certificates:/etc/ramkeep:ro, c1:/var/lib/ramkeep]
    ports: ["127.0.0.1:7180:7180"]
  c2:
    <<: *process
    command: coordinator --id 2 --listen 0.0.0.0:7100 --certificate /etc/ramkeep/c2 --data journal
    volumes: [certificates:/etc/ramkeep:ro, c2:/var/lib/ramkeep]
    ports: ["127.0.0.1:7181:7180"]
  c3:
    <<: *process
    command: coordinator --id 3 --listen 0.0.0.0:7100 --certificate /etc/ramkeep/c3 --data journal
    volumes: [certificates:/etc/ramkeep:ro, c3:/var/lib/ramkeep]
    ports: ["127.0.0.1:7182:7180"]
  s1:
    <<: *process
    command: server --listen 0.0.0.0:7110 --advertise s1:7110 --certificate /etc/ramkeep/s1 --data frames
    volumes: [certificates:/etc/ramkeep:ro, s1:/var/lib/ramkeep]
  s2:
    <<: *process
    command: server --listen 0.0.0.0:7110 --advertise s2:7110 --certificate /etc/ramkeep/s2 --data frames
    volumes: [certificates:/etc/ramkeep:ro, s2:/var/lib/ramkeep]
  s3:
    <<: *process
    command: server --listen 0.0.0.0:7110 --advertise s3:7110 --certificate /etc/ramkeep/s3 --data frames
    volumes: [certificates:/etc/ramkeep:ro, s3:/var/lib/ramkeep]
  s4:
    <<: *process
    command: server --listen 0.0.0.0:7110 --advertise s4:7110 --certificate /etc/ramkeep/s4 --data frames
    volumes: [certificates:/etc/ramkeep:ro, s4:/var/lib/ramkeep]
  front:
    <<: *process
    command: resp --listen 0.0.0.0:6379 --certificate /etc/ramkeep/front
    volumes: [certificates:/etc/ramkeep:ro]
    ports: ["127.0.0.1:6379:6379"]
  cli:
    image: ramkeep
    pull_policy: never
    profiles: [cli]
    environment:
      RAMKEEP_COORDINATORS: c1:7100,c2:7100,c3:7100
      RAMKEEP_CERTIFICATE: /etc/ramkeep/operator
    volumes: [certificates:/etc/ramkeep:ro]

networks: {default: {name: ramkeep}}
volumes: {certificates: {}, c1: {}, c2: {}, c3: {}, s1: {}, s2: {}, s3: {}, s4: {}}
