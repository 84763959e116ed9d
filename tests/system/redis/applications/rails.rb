# frozen_string_literal: true

# Fills and clears the cache of Rails through the front at REDIS_URL.

require 'active_support'
require 'active_support/cache'
require 'redis'

def check(what, holds)
  abort "failed: #{what}" unless holds
end

# Rails hides errors by default, and its timeouts are too short for an unoptimised build.
cache = ActiveSupport::Cache.lookup_store(
  :redis_cache_store,
  url: ENV.fetch('REDIS_URL'), namespace: 'shop', read_timeout: 60, write_timeout: 60,
  error_handler: ->(exception:, **) { raise exception }
)
redis = Redis.new(timeout: 60)
redis.set('bystander', 'stays')

rows = (1..12_000).to_h { |number| ["row/#{number}", number] }
cache.write_multi(rows)
check 'read_multi', cache.read_multi(*rows.keys) == rows

page = Random.new(1).bytes(1_200_000)
cache.write('page', 'old')
cache.write('page', page, expires_in: 1000)
check 'a long page', cache.read('page') == page
check 'increment', cache.increment('visits', 2) == 2

cache.delete_matched('row/1?')
check 'delete_matched', cache.read_multi('row/1', 'row/10').keys == ['row/1']
cache.clear
check 'clear', redis.keys == ['bystander']

puts 'passed'
