# frozen_string_literal: true

# Process control and assertions shared by the checks in this directory.

require 'tempfile'
require 'sidekiq/api'
require_relative 'divide_job'

# Sidekiq 6.4 calls redis-rb 4.8 in ways that print a warning each time.
Redis.silence_deprecations = true

TIMEOUT = 300
# The number of jobs in a bulk, cleanup or dashboard call.
BULK_SIZE = Integer(ENV.fetch('QUORATE_BULK_SIZE', 5000))
# The number of jobs that a worker runs.
WORK_SIZE = 300

def url(port) = "redis://127.0.0.1:#{port}/0"

def now = Process.clock_gettime(Process::CLOCK_MONOTONIC)

def expect(got, wanted)
  raise "expected #{wanted.inspect[0, 200]}, got #{got.inspect[0, 200]}" unless got == wanted
end

def wait_until(description)
  deadline = now + TIMEOUT
  until yield
    raise "timed out waiting until #{description}" if now > deadline

    sleep 0.1
  end
end

# Runs a worker during the block, and prints its output if the block fails.
def with_worker(port)
  log = Tempfile.new
  pid = spawn({ 'REDIS_URL' => url(port) }, 'sidekiq', '--require', "#{__dir__}/divide_job.rb", %i[out err] => log.path)
  yield
rescue StandardError
  warn "output of sidekiq:\n#{log.read}"
  raise
ensure
  Process.kill('KILL', pid) && Process.wait(pid) if pid
end
