# frozen_string_literal: true

# Checks Sidekiq with the producer on the first port in the arguments and the worker on the second.

require 'tempfile'
require 'sidekiq/api'
require_relative 'divide_job'

TIMEOUT = 90

def url(port) = "redis://127.0.0.1:#{port}/0"

def now = Process.clock_gettime(Process::CLOCK_MONOTONIC)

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

ENV['REDIS_URL'] = url(ARGV.fetch(0))
# Sidekiq 6.4 calls redis-rb 4.8 in ways that print a warning each time.
Redis.silence_deprecations = true
results = Tempfile.new
computed = -> { File.readlines(results.path).map(&:to_i).sort }

DivideJob.perform_async(results.path, 84, 2)
with_worker(ARGV.fetch(1)) do
  wait_until('the queued job has run') { computed.call == [42] }
  DivideJob.perform_bulk((1..10).map { |number| [results.path, 10 * number, 10] })
  DivideJob.perform_in(1, results.path, 100, 2)
  failing = DivideJob.perform_async(results.path, 1, 0)
  wait_until('the other jobs have run') { computed.call == [*1..10, 42, 50] }
  wait_until('the failed job awaits a retry') { Sidekiq::RetrySet.new.map(&:jid) == [failing] }
  wait_until('the worker is listed') { Sidekiq::ProcessSet.new.map { |process| process['queues'] } == [['default']] }
  wait_until('the statistics count the jobs') { Sidekiq::Stats.new.processed >= 13 }
end
