# Adds TLS and access tokens to compose.yaml (docs/guides/security.md). After creating that file's secrets:
#
#   quorate cert ca --dir config/certs
#   quorate cert node alpha --host beta,gamma --dir config/certs
#   install -m 600 /dev/null config/certs/app.token
#   quorate token create app --file config/certs/tokens --read '*' --write '*' > config/certs/app.token
#   sudo chown 10001 config/certs/alpha.key
#   docker compose -f config/compose.yaml -f config/compose.tls.yaml up --build
#   quorate put greetings world hello --endpoint https://127.0.0.1:7400 \
#     --ca-file config/certs/ca.crt --token-file config/certs/app.token
#
# The Redis port then needs TLS too, and a token as the password. The first command on database 0 creates its bucket,
# so add --manage redis0 to that token, or create the bucket with another one.
#
# The nodes share one certificate. Compose mounts single files, so restart the nodes after replacing one. For the
# metrics profile, uncomment the TLS lines in prometheus/prometheus.yml.
x-secure: &secure
  environment:
    QUORATE_NODE__TLS__CERT_FILE: /run/secrets/tls-cert
    QUORATE_NODE__TLS__KEY_FILE: /run/secrets/tls-key
    QUORATE_NODE__TLS__CA_FILE: /run/secrets/tls-ca
    QUORATE_NODE__ACCESS__TOKENS_FILE: /run/secrets/tokens
  secrets: [tls-cert, tls-key, tls-ca, tokens]
  healthcheck:
    test: curl --noproxy '*' --fail --silent --cacert /run/secrets/tls-ca https://127.0.0.1:7401/readyz

services:
  alpha:
    <<: *secure
  beta:
    <<: *secure
  gamma:
    <<: *secure
  prometheus:
    secrets: [tls-ca]

secrets:
  tls-cert:
    file: ./certs/alpha.crt
  tls-key:
    file: ./certs/alpha.key
  tls-ca:
    file: ./certs/ca.crt
  tokens:
    file: ./certs/tokens
