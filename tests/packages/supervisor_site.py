"""What the tests of Debian's supervisord share."""

from tests.support.manual.doc_page import DocPage

GUIDE = DocPage("server/from-supervisord.md")
MOVE, DAILY = GUIDE.blocks("Replace supervisord")
PROGRAM = """
name=$SUPERVISOR_PROCESS_NAME
trap 'kill $!; sleep $1; echo stop $name >>/srv/events; exit' TERM
trap 'echo signalled' USR1
sleep 9d &
echo start $name $RELEASE $EXTRA >>/srv/events
while :; do wait; done
"""
"""A script that records its start and its stop. Its argument is the time that it needs to stop."""
SETTLED = """
    until supervisorctl status >/tmp/states || [ $? = 3 ] && grep -q RUNNING /tmp/states &&
      ! grep -qE 'STARTING|BACKOFF|STOPPING' /tmp/states; do [ $SECONDS -lt 90 ]; sleep 0.3; done
""".strip()
