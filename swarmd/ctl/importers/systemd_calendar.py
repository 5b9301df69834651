"""Convert systemd timers and calendar events, such as `Mon..Fri 03:00`, to schedules."""

import re
from typing import Final

from swarmd.ctl.importers import systemd_syntax
from swarmd.ctl.importers.draft import duration
from swarmd.ctl.importers.sources import ConversionError
from swarmd.ctl.importers.systemd_file import Unit
from swarmd.rules import labels
from swarmd.rules.jobs import calendars

_SHORTHANDS: Final = {
    "minutely": "* * * * *",
    "hourly": "0 * * * *",
    "daily": "0 0 * * *",
    "weekly": "0 0 * * 1",
    "monthly": "0 0 1 * *",
    "quarterly": "0 0 1 1,4,7,10 *",
    "semiannually": "0 0 1 1,7 *",
    "yearly": "0 0 1 1 *",
    "annually": "0 0 1 1 *",
}
_DAYS: Final = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
_WEEKS: Final = {"1-7": 1, "8-14": 2, "15-21": 3, "22-28": 4}
_WEEKDAYS: Final = re.compile(r"[a-z]{3,9}(?:(?:,|\.\.|-)[a-z]{3,9})*,?", re.IGNORECASE)
_DATE: Final = re.compile(r"(?:([\d*,./]+)-)?([\d*,./]+)([-~])([\d*,./]+)")
_TIME: Final = re.compile(r"([\d*,./]+):([\d*,./]+)(?::([\d*,./]+))?")
_ZONE: Final = re.compile(r"[A-Z][\w/+-]+")
_TRIGGERS: Final = ("OnCalendar", "On*Sec")


def schedule_labels(timer: Unit, zone: str) -> dict[str, str | None]:
    """Return the labels for a timer's first recurring trigger, and report its other triggers."""
    section = timer.sections["Timer"]
    triggers = section.take_list(*_TRIGGERS)
    recurring = [
        trigger
        for key in ("OnCalendar", "OnUnitActiveSec", "OnUnitInactiveSec")
        for trigger in triggers
        if trigger.key == key
    ]
    if not recurring:
        reason = "does not repeat: it needs OnCalendar=, OnUnitActiveSec= or OnUnitInactiveSec="
        raise ConversionError(reason, timer.location)
    first = recurring[0]
    for trigger in triggers:
        if trigger not in recurring:
            section.warn(trigger, "is not converted: the job runs only on its recurring schedule")
        elif trigger is not first:
            section.warn(trigger, "is not converted: copy the job to give it a second schedule")
    if first.key == "OnUnitInactiveSec":
        section.warn(first, "is measured from the start of the previous run instead of its end")
    section.consume("AccuracySec")  # starting on time satisfies any accuracy
    is_persistent = section.parse(systemd_syntax.boolean, "Persistent")
    with section.converting(first):
        if first.key == "OnCalendar":
            schedule, own_zone = parse(timer.expand(first.value))
        else:
            interval = duration(systemd_syntax.seconds(timer.expand(first.value)))
            schedule, own_zone, is_persistent = f"@every {interval}", "UTC", True
        zone = own_zone or zone
        calendars.read(schedule, calendars.read_zone(zone))
    return {
        labels.CRON: schedule,
        labels.CRON_TIMEZONE: zone,
        labels.CRON_MISSED: None if is_persistent else "skip",
    }


def parse(text: str) -> tuple[str, str]:
    """Return the cron expression and time zone (if any) of an event, or raise ValueError."""
    words = text.split()
    zone = words.pop() if len(words) > 1 and _ZONE.fullmatch(words[-1]) else ""
    if len(words) == 1 and words[0].lower() in _SHORTHANDS:
        return _SHORTHANDS[words[0].lower()], zone
    weekday, month, day, hour, minute, second = "*", "*", "*", "0", "0", "0"
    if words and _WEEKDAYS.fullmatch(words[0]):
        weekday = _weekdays(words.pop(0))
    if words and (date := _DATE.fullmatch(words[0])):
        month, day = _field(date[2]), _field(date[4])
        if date[1] not in (None, "*") or (date[3] == "~" and day != "1"):
            raise ValueError(f"{text}: a schedule cannot name a year or count days backwards")
        day = "L" if date[3] == "~" else day
        words.pop(0)
    if words and (time := _TIME.fullmatch(words[0])):
        hour, minute, second = map(_field, time.groups("0"))
        words.pop(0)
    if words or not text.strip():
        raise ValueError(f"invalid calendar event {text!r}")
    if weekday != "*" and day != "*":  # systemd requires both to match, and cron only one
        if day not in _WEEKS or not weekday.isdecimal():
            raise ValueError(f"{text}: a schedule cannot require both a weekday and this date")
        weekday, day = f"{weekday}#{_WEEKS[day]}", "*"
    fields = f"{minute} {hour} {day} {month} {weekday}"
    return fields if second == "0" else f"{second} {fields}", zone


def _weekdays(text: str) -> str:
    def number(name: re.Match[str]) -> str:
        if name[0][:3].lower() not in _DAYS:
            raise ValueError(f"invalid weekday {name[0]!r}")
        return str(_DAYS.index(name[0][:3].lower()) + 1)

    return re.sub(r"[A-Za-z]+", number, text).replace("..", "-").rstrip(",")


def _field(text: str) -> str:
    """Convert ranges and steps, and remove leading zeros."""
    parts = re.sub(r"\b0+(?=\d)", "", text.replace("..", "-")).split(",")
    return ",".join(re.sub("^0/", "*/", part) for part in parts)
