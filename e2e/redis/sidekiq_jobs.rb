# A Sidekiq worker or producer that uses database 1 of a Redis server. `jobs` describes the arguments.

QUEUES = %w[critical default low].freeze
RETRY_SECONDS = 0.2

require "sidekiq"

Redis.silence_deprecations = true if Redis.respond_to?(:silence_deprecations=)

# Writes the line in one call, so that the lines of different threads do not mix.
def report(line) = $stdout.syswrite("#{line}\n")

def until_acknowledged
  yield
rescue StandardError => e
  report("error: #{e.inspect}")
  sleep RETRY_SECONDS
  retry
end

class DoubleJob
  include Sidekiq::Worker

  def perform(number)
    until_acknowledged { Sidekiq.redis { |redis| redis.set("sidekiq-result-#{number}", 2 * number) } }
    report("ran #{number}")
  end
end

unless Sidekiq.server?
  mode, port, *numbers = ARGV
  ENV["REDIS_URL"] = "redis://127.0.0.1:#{port}/1"
  if mode == "work"
    exec("sidekiq", "--require", File.expand_path(__FILE__), "--concurrency", "8", *QUEUES.flat_map { |queue| ["--queue", queue] })
  end
  first, last, pause_ms = numbers.map { |number| Integer(number) }
  (first...last).each do |number|
    until_acknowledged { DoubleJob.set(queue: QUEUES[number % QUEUES.size]).perform_async(number) }
    report("added #{number}")
    sleep pause_ms / 1000.0
  end
end
