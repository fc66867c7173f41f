# frozen_string_literal: true

# Checks Sidekiq's bulk, cleanup and dashboard calls. The arguments are the name of a check and the ports of the
# producer, the worker and the dashboard. Without arguments, lists the names.

require 'set'
require_relative 'harness'

NAME, PRODUCER_PORT, WORKER_PORT, DASHBOARD_PORT = ARGV
ENV['REDIS_URL'] = url(DASHBOARD_PORT)
IN_AN_HOUR = Time.now.to_f + 3600

def as_producer(&) = Sidekiq::Client.via(Sidekiq::RedisConnection.create(url: url(PRODUCER_PORT)), &)

# Returns the arguments of jobs whose results are counted from 0.
def divisions(count, path = File::NULL) = Array.new(count) { |number| [path, 10 * number, 10] }

def push_bulk(arguments, options = {})
  as_producer { Sidekiq::Client.push_bulk('class' => DivideJob, 'args' => arguments, **options) }
end

def fill_retry_set
  retries = Sidekiq::RetrySet.new
  divisions(BULK_SIZE).each_with_index do |arguments, index|
    job = { 'class' => 'DivideJob', 'args' => arguments, 'queue' => 'default', 'jid' => index.to_s, 'retry_count' => 1 }
    retries.schedule(IN_AN_HOUR + index, job)
  end
end

# Returns the number of jobs in each state that has any.
def sizes
  stats = Sidekiq::Stats.new
  { enqueued: stats.enqueued, scheduled: stats.scheduled_size, retries: stats.retry_size, dead: stats.dead_size }
    .reject { |_, size| size.zero? }
end

# Each public method is a check.
module Checks
  module_function

  def list_and_clear_queue
    ids = push_bulk(divisions(BULK_SIZE))
    queue = Sidekiq::Queue.new
    expect(sizes, { enqueued: BULK_SIZE })
    expect(Sidekiq::Stats.new.queues, { 'default' => BULK_SIZE })
    expect(queue.map(&:jid), ids.reverse)
    queue.clear
    expect(sizes, {})
  end

  def thousand_jobs_of_1_kb
    arguments = divisions(1000, 'x' * 1000)
    as_producer { DivideJob.perform_bulk(arguments) }
    push_bulk(arguments)
    expect(Sidekiq::Queue.new.map(&:args).reverse, arguments * 2)
  end

  def list_and_clear_scheduled
    ids = push_bulk(divisions(BULK_SIZE), 'at' => IN_AN_HOUR)
    scheduled = Sidekiq::ScheduledSet.new
    expect(sizes, { scheduled: BULK_SIZE })
    expect(scheduled.to_set(&:jid), ids.to_set)
    expect(scheduled.find_job(ids[0]).args, [File::NULL, 0, 10])
    scheduled.clear
    expect(sizes, {})
  end

  def kill_and_retry_all
    fill_retry_set
    expect(sizes, { retries: BULK_SIZE })
    Sidekiq::RetrySet.new.kill_all
    expect(sizes, { dead: BULK_SIZE })
    Sidekiq::DeadSet.new.retry_all
    expect(sizes, { enqueued: BULK_SIZE })
    expect(Sidekiq::Queue.new.map(&:args).sort, divisions(BULK_SIZE))
  end

  def run_and_count
    results = Tempfile.new
    as_producer { DivideJob.perform_bulk(divisions(WORK_SIZE, results.path)) }
    with_worker(WORKER_PORT) do
      wait_until('the statistics count the jobs') { Sidekiq::Stats.new.processed == WORK_SIZE }
    end
    expect(results.readlines.map(&:to_i).sort, [*0...WORK_SIZE])
    expect(sizes, {})
  end
end

NAME ? Checks.public_send(NAME) : puts(Checks.singleton_methods.sort)
