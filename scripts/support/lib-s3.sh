# shellcheck shell=bash
# Runs SeaweedFS as an S3 server.

PATH="$PATH:$TOOLS/seaweedfs/bin"

need_s3() {
  have weed || need_from_conda seaweedfs seaweedfs
  have curl || apt_get install "to create the S3 bucket" curl
}

# Starts a server with the bucket `backups`, and sets S3_PID. $1: data directory. $2: address. $3: the first of 8 ports.
start_s3() {
  local dir=$1 address=$2 port=$3 deadline=$((SECONDS + 120))
  mkdir -p "$dir"
  cat >"$dir/s3.json" <<'JSON'
{"identities": [{"name": "test", "actions": ["Admin", "Read", "List", "Write"],
  "credentials": [{"accessKey": "test-key-id", "secretKey": "test-secret-key"}]}]}
JSON
  weed server -dir="$dir" -ip="$address" -ip.bind="$address" -master.telemetry=false -master.volumeSizeLimitMB=256 \
    -volume.max=32 -volume.preStopSeconds=0 -filer -filer.localSocket="$dir/filer.sock" \
    -s3 -s3.config="$dir/s3.json" -s3.localSocket="$dir/s3.sock" -s3.port.iceberg=0 \
    -s3.port="$port" -s3.port.grpc=$((port + 1)) -filer.port=$((port + 2)) -filer.port.grpc=$((port + 3)) \
    -master.port=$((port + 4)) -master.port.grpc=$((port + 5)) -volume.port=$((port + 6)) -volume.port.grpc=$((port + 7)) \
    >"$dir/log" 2>&1 &
  S3_PID=$!
  until curl --noproxy '*' --silent --fail --output /dev/null --request PUT --aws-sigv4 aws:amz:us-east-1:s3 \
    --user test-key-id:test-secret-key --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "http://$address:$port/backups"; do
    if [ "$SECONDS" -ge "$deadline" ] || ! kill -0 "$S3_PID" 2>/dev/null; then
      tail -n 20 "$dir/log" >&2
      die "SeaweedFS did not start on ports $port to $((port + 7))."
    fi
    sleep 0.5
  done
}
