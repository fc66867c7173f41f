# frozen_string_literal: true

# Checks Sidekiq with the producer on the first port in the arguments and the worker on the second.

require_relative 'harness'

ENV['REDIS_URL'] = url(ARGV.fetch(0))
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
