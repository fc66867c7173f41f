# Three nodes in three zones. compose.tls.yaml adds TLS and access tokens.
#
#   head -c 32 /dev/urandom | base64 > config/cluster-secret
#   head -c 32 /dev/urandom | base64 > config/admin-token
#   chmod 640 config/cluster-secret config/admin-token
#   sudo chown 10001:65534 config/cluster-secret config/admin-token
#   docker compose -f config/compose.yaml up --build
#   curl -i -X PUT --data hello http://127.0.0.1:7400/v1/kv/greetings/world
#   redis-cli -p 7403 SET greeting hello
#   docker compose -f config/compose.yaml exec alpha quorate doctor --admin-token-file /run/secrets/admin-token
#
# The client and Redis ports have no authentication, so they are published on loopback only.
#
# The nodes run as user 10001, and Prometheus reads admin-token as group 65534. The chown is for Linux hosts only.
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
  secrets: [cluster-secret, admin-token]
  # Repeats the image's health check, because the ports are chosen here. It is a string, because podman-compose
  # appends an overlay's list instead of replacing it.
  healthcheck:
    test: curl --noproxy '*' --fail --silent --output /dev/null http://127.0.0.1:7401/readyz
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
    secrets: [admin-token]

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
  cluster-secret:
    file: ./cluster-secret
  admin-token:
    file: ./admin-token
