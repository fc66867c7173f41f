# Three nodes in three zones, with TLS and tokens. Create their credentials, and start them:
#
#   docker compose -f config/compose.yaml build
#   docker run --rm -u "$(id -u)" -v "$PWD/config:/config" quorate:local \
#     credentials alpha --host beta,gamma --dir /config/credentials
#   chmod g+r config/credentials/* && sudo chgrp 10001 config/credentials/*
#   docker compose -f config/compose.yaml up --build
#
# Use them from another terminal:
#
#   token=$(cat config/credentials/app.token) ca=config/credentials/ca.crt
#   curl --cacert $ca --oauth2-bearer $token -X PATCH https://127.0.0.1:7400/v1/buckets/greetings    # creates the bucket
#   curl -i --cacert $ca --oauth2-bearer $token -X PUT --data hello https://127.0.0.1:7400/v1/kv/greetings/world
#   REDISCLI_AUTH=$token redis-cli -p 7403 --tls --cacert $ca SET greeting hello
#   docker compose -f config/compose.yaml exec alpha quorate doctor
#
# The containers read the credentials as group 10001; the chgrp is for Linux hosts only. The nodes share one certificate,
# which expires after a year. Compose mounts single files, so restart the nodes after replacing one.
#
# With Prometheus (http://127.0.0.1:9090), its alerts and a Grafana dashboard (http://127.0.0.1:3000) beside them:
#
#   docker compose -f config/compose.yaml --profile metrics up --build

name: quorate

x-node: &node
  image: quorate:local
  # Only alpha builds this local image: Docker rejects concurrent exports of one tag ("already exists").
  pull_policy: never
  restart: unless-stopped
  # Longer than shutdown_timeout (30 s), so that a draining node is not killed.
  stop_grace_period: 40s
  user: "10001:10001"
  secrets: [secret, tokens, ca.crt, node.crt, node.key, ops.token]
  # For the commands that you run in a container.
  environment:
    QUORATE_ENDPOINTS: https://127.0.0.1:7400
    QUORATE_CA_FILE: /run/secrets/ca.crt
    QUORATE_TOKEN_FILE: /run/secrets/ops.token
  # The image's health check has no TLS. This one is a string, because podman-compose appends an overlay's list instead of
  # replacing it.
  healthcheck:
    test: curl --noproxy '*' --fail --silent --output /dev/null --cacert /run/secrets/ca.crt https://127.0.0.1:7401/readyz
    interval: 5s
    timeout: 2s
    start_period: 1h
    retries: 3
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  read_only: true
  ulimits:
    nofile: 65536

services:
  alpha:
    <<: *node
    build:
      context: ..
    hostname: alpha
    ports: ["127.0.0.1:7400:7400", "127.0.0.1:7401:7401", "127.0.0.1:7403:6379"]
    volumes:
      - alpha-data:/var/lib/quorate
      - alpha-membership:/var/lib/quorate-membership
      - alpha-tmp:/tmp
      - ./node1.toml:/etc/quorate/quorate.toml:ro
  beta:
    <<: *node
    hostname: beta
    ports: ["127.0.0.1:7410:7400", "127.0.0.1:7411:7401", "127.0.0.1:7413:6379"]
    volumes:
      - beta-data:/var/lib/quorate
      - beta-membership:/var/lib/quorate-membership
      - beta-tmp:/tmp
      - ./node2.toml:/etc/quorate/quorate.toml:ro
  gamma:
    <<: *node
    hostname: gamma
    ports: ["127.0.0.1:7420:7400", "127.0.0.1:7421:7401", "127.0.0.1:7423:6379"]
    volumes:
      - gamma-data:/var/lib/quorate
      - gamma-membership:/var/lib/quorate-membership
      - gamma-tmp:/tmp
      - ./node3.toml:/etc/quorate/quorate.toml:ro

  prometheus:
    image: prom/prometheus:v3.5.0
    profiles: [metrics]
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus:/etc/prometheus:ro
      - prometheus-data:/prometheus
    user: "65534:10001"
    secrets: [ca.crt, monitor.token]

  grafana:
    image: grafana/grafana:12.1.0
    profiles: [metrics]
    restart: unless-stopped
    depends_on: [prometheus]
    ports: ["127.0.0.1:3000:3000"]
    environment:
      # Anonymous read-only access; the port is published on loopback only.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_AUTH_BASIC_ENABLED: "false"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/quorate.json
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/dashboards:/var/lib/grafana/dashboards:ro

volumes:
  alpha-data:
  beta-data:
  gamma-data:
  # With these, a node that has lost its data volume creates no second cluster.
  alpha-membership:
  beta-membership:
  gamma-membership:
  # For the temporary files of `quorate backup restore` and `quorate import`.
  alpha-tmp:
  beta-tmp:
  gamma-tmp:
  prometheus-data:

secrets:
  secret:
    file: ./credentials/secret
  tokens:
    file: ./credentials/tokens
  ca.crt:
    file: ./credentials/ca.crt
  node.crt:
    file: ./credentials/alpha.crt
  node.key:
    file: ./credentials/alpha.key
  ops.token:
    file: ./credentials/ops.token
  monitor.token:
    file: ./credentials/monitor.token
