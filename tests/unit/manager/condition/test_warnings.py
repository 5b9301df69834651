"""What an operator is told of before it does harm."""

from dataclasses import replace

from workers.manager.condition.warnings import ClusterState, Validity, build_warnings

DAY = 86400.0
NOW = 1_700_000_000.0
SOUND = ClusterState(
    managers=3, created=NOW - DAY, last_backup=None, root=Validity(0, NOW + 3650 * DAY)
)


def told(**changed) -> list[tuple[str, str]]:
    found = build_warnings(replace(SOUND, **changed), NOW)
    return [(one.sentence, one.command) for one in found]


def test_nothing_is_said_of_a_young_and_sound_cluster():
    assert [] == told()


def test_several_managers_want_a_backup_each_week_and_a_single_one_is_not_told():
    ((sentence, command),) = told(created=NOW - 8 * DAY)
    assert ("there is no backup of this cluster", "swarmctl backup cluster.backup") == (
        sentence,
        command,
    )
    assert "the last backup is 9 days old" == told(last_backup=NOW - 9 * DAY)[0][0]
    assert [] == told(last_backup=NOW - 6 * DAY, created=0)
    assert [] == told(managers=1, created=0)


def test_a_certificate_is_named_once_it_should_have_been_renewed():
    assert [] == told(certificates={"one": Validity(NOW - 80 * DAY, NOW + 10 * DAY)})
    ((sentence, command),) = told(certificates={"one": Validity(NOW - 85 * DAY, NOW + 5 * DAY)})
    assert "the certificate of one ends in 5 days, and was not renewed in time" == sentence
    assert "swarmctl node inspect one" == command
    assert "has ended" in told(certificates={"one": Validity(0, NOW - 1)})[0][0]


def test_of_many_certificates_the_first_to_end_are_named():
    ending = {f"n{at}": Validity(0, NOW + at * DAY) for at in range(2, 12)}
    sentences = [sentence for sentence, _ in told(certificates=ending)]
    assert 4 == len(sentences)
    assert sentences[0].startswith("the certificate of n2 ends in 2 days")
    assert sentences[-1].startswith("7 more certificates")


def test_a_root_that_ends_this_half_year_is_to_be_replaced():
    assert "swarmctl ca rotate" == told(root=Validity(0, NOW + 100 * DAY))[0][1]


def test_a_manager_that_lags_is_named_with_its_seconds():
    assert [] == told(lags={"two": 1.0})
    assert "manager two is 12 s behind the leader" in told(lags={"two": 12.3})[0][0]
