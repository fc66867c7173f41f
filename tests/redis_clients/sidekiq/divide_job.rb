# frozen_string_literal: true

require 'sidekiq'

# A job that appends its result to a file.
class DivideJob
  include Sidekiq::Worker

  def perform(path, dividend, divisor)
    File.write(path, "#{dividend / divisor}\n", mode: 'a')
  end
end
