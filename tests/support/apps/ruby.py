"""A Ruby application, with the unit settings that Puma and Sidekiq recommend."""

_SERVICE = """[Service]
Type=notify
WatchdogSec=10
User=www-data
WorkingDirectory={app}
Restart=always
"""
_FILES = {
    "config.ru": 'run ->(_) {{ [200, {{}}, ["served"]] }}\n',
    "jobs.rb": """
class Touch
  include Sidekiq::Worker
  def perform = File.write("{app}/done", "")
end
Sidekiq.configure_server {{ |config| config.on(:startup) {{ Touch.perform_async }} }}
""",
    "puma.socket": "[Socket]\nListenStream={app}/shared/puma.sock\n",
    "puma.service": _SERVICE + "ExecStart=/usr/bin/puma -b unix://{app}/shared/puma.sock\n",
    "sidekiq.service": _SERVICE
    + "Environment=REDIS_URL={redis}\nExecStart=/usr/bin/sidekiq -e production -r ./jobs.rb\n",
}


def files(app, redis):
    """Return the files for the directory `app`, which www-data must own."""
    return {name: text.format(app=app, redis=redis) for name, text in _FILES.items()}
