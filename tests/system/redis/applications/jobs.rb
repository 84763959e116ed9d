# frozen_string_literal: true

# Runs jobs of Sidekiq. They enter at REDIS_URL, a worker takes them at OTHER_URL, and VICTIM is killed.

require 'sidekiq'

JOBS = (0...60).to_a.freeze

# The default timeout is too short for an unoptimised build, and a command that times out is sent again.
Sidekiq.redis = { network_timeout: 60 }

# Records that it has run.
class RecordedJob
  include Sidekiq::Worker

  def perform(number)
    Process.kill(:KILL, Integer(ENV.fetch('VICTIM'))) if number == JOBS.size / 3
    Sidekiq.redis { |redis| redis.rpush('runs', number) }
  end
end

# Fails, so that Sidekiq adds it to its sorted set of retries.
class FailingJob
  include Sidekiq::Worker

  sidekiq_retry_in { 3600 }

  def perform(_payload)
    raise 'this job always fails'
  end
end

return if Sidekiq.server?

worker = spawn({ 'REDIS_URL' => ENV.fetch('OTHER_URL') }, 'sidekiq', '-c', '2', '-r', './jobs.rb', out: :err)
begin
  FailingJob.perform_async('x' * 70_000)
  JOBS.each { |number| RecordedJob.perform_async(number) }
  runs = JOBS.map { Sidekiq.redis { |redis| Integer(redis.blpop('runs', timeout: 60).last) } }
ensure
  Process.kill(:TERM, worker)
  Process.wait(worker)
end
abort "failed: these have run: #{runs}" unless runs.sort == JOBS && Sidekiq.redis { |redis| redis.llen('runs') }.zero?
retries = Sidekiq.redis { |redis| redis.zrange('retry', 0, -1) }
abort 'failed: the large job is gone' unless retries.one? && retries.first.size > 70_000
puts 'passed'
