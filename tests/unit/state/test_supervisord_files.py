import pytest
from supervisor.options import ServerOptions

from swarmd.state import supervisord_files
from swarmd.state.state_dir import StateDir, supervisord_socket


@pytest.mark.usefixtures("lingering_user")
def test_relocated_configuration_keeps_its_programs_until_the_disk_works(tmp_path):
    (tmp_path / "more.conf").write_text("[program:included]\ncommand=true\n")
    conf = tmp_path / "supervisord.conf"
    conf.write_text(
        "[supervisord]\n[unix_http_server]\nfile=/unused\n[include]\nfiles=more.conf\n"
        "[program:main]\ncommand=ls %(here)s ; a comment\n"
    )
    usual = supervisord_socket(tmp_path)
    try:
        options = ServerOptions()
        options.realize(["-c", str(supervisord_files.relocate(tmp_path, conf))])
        commands = {
            group.name: group.process_configs[0].command for group in options.process_group_configs
        }
        assert {"included": "true", "main": f"ls {tmp_path}"} == commands
        assert usual != supervisord_socket(tmp_path)
        assert str(supervisord_socket(tmp_path)) == options.server_configs[0]["file"]

        assert conf == supervisord_files.choose_conf(tmp_path, conf)
        assert usual == supervisord_socket(tmp_path)
    finally:
        StateDir(tmp_path).remove_volatile()
