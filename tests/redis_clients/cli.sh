#!/usr/bin/env bash
# Checks redis-cli against the three nodes whose ports are the arguments. Run by scripts/test redis-clients.
set -euo pipefail

# $1: expected output. Then: arguments of redis-cli.
expect() {
  local wanted=$1 got
  shift
  got=$(redis-cli "$@")
  [[ $got == *"$wanted"* ]] || { echo "redis-cli $*: expected $wanted, got $got" >&2; exit 1; }
}

expect OK -p "$1" SET cli:greeting hello EX 100
expect hello -p "$2" GET cli:greeting
expect 2 -p "$3" HSET cli:user name Ada born 1815
expect '"name":"Ada"' -p "$1" -3 --json HGETALL cli:user
expect cli:user -p "$2" --scan --pattern 'cli:u*'
expect "errors: 0, replies: 500" -p "$3" --pipe < <(seq 500 | sed 's/.*/SET cli:bulk:& &\r/')
expect 500 -p "$1" GET cli:bulk:500
expect 7 -p "$2" <<<$'MULTI\nINCRBY cli:count 3\nINCRBY cli:count 4\nEXEC'
expect '(integer) 0' -p "$3" --no-raw PUBLISH news hello
