name: Deploy

on:
  push:
    branches: [main]

concurrency: deploy               # an older commit must not finish after a newer one

permissions:
  contents: read

jobs:
  deploy:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4

      - name: Install swarmctl
        run: |
          python3 -m venv ~/swarmd
          ~/swarmd/bin/pip install .github/swarmd-*.whl

      - name: Deploy
        env:
          SERVER: ${{ secrets.SERVER }}
          HOST_KEY: ${{ secrets.HOST_KEY }}
          DEPLOY_KEY: ${{ secrets.DEPLOY_KEY }}
        run: |
          install -d -m 700 ~/.ssh
          echo "$SERVER $HOST_KEY" >> ~/.ssh/known_hosts
          eval "$(ssh-agent)"
          echo "$DEPLOY_KEY" | ssh-add -
          ~/swarmd/bin/swarmctl --host "ssh://ci@$SERVER" deploy --name shop --timeout 15m
