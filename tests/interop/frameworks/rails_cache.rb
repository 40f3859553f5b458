# Everyday calls of the cache of Rails: rails_cache.rb URL. Each call must have its effect.
require "active_support"
require "active_support/cache"
require "active_support/notifications"

def same(got, wanted)
  raise "#{got.inspect[0, 200]} instead of #{wanted.inspect[0, 200]}" unless got == wanted
end

# By default, Rails hides errors and reports a miss.
options = { url: ARGV[0], read_timeout: 120, error_handler: ->(exception:, **) { raise exception } }
cache = ActiveSupport::Cache.lookup_store(:redis_cache_store, **options)
redis = Redis.new(url: ARGV[0])

large = Random.bytes(1_000_000)
same [large, 1].map { |value| cache.fetch("a", expires_in: 3600) { value } }, [large] * 2
same %w[a b].map { |key| cache.write(key, 2, unless_exist: true) }, [false, true]
cache.write_multi({ "page1" => [1], "page2" => { two: 2 } })
same cache.read_multi("b", "page1", "none"), { "b" => 2, "page1" => [1] }
cache.delete_matched("page*")
same [cache.exist?("page2"), cache.delete_multi(%w[a none])], [false, 1]

# A rate limiter's window.
same Array.new(5) { cache.increment("hits", 1, expires_in: 3600) }, [1, 2, 3, 4, 5]
same [cache.decrement("hits"), redis.ttl("hits").between?(3000, 3600)], [4, true]
cache.write("exact", 1, expires_in: 3600.25)
same redis.pttl("exact").between?(3_000_000, 3_600_250), true

same redis.watch("hits") { redis.multi { |transaction| transaction.incr("hits") } }, [5]
cache.clear
same redis.dbsize, 0
