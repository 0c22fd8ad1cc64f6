"""Runs moto with one bucket and one login, prints "PORT KEY_ID SECRET", and stops when standard input is closed."""

import json
import logging
import sys

import boto3
from moto import settings
from moto.server import ThreadedMotoServer

logging.getLogger("werkzeug").setLevel(logging.ERROR)
server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
server.start()
port = server.get_host_and_port()[1]

session = boto3.Session("setup", "setup", region_name="us-east-1")
iam, s3 = (session.client(name, endpoint_url=f"http://127.0.0.1:{port}") for name in ("iam", "s3"))
policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]}
iam.create_user(UserName="rookery")
iam.put_user_policy(UserName="rookery", PolicyName="s3", PolicyDocument=json.dumps(policy))
key = iam.create_access_key(UserName="rookery")["AccessKey"]
s3.create_bucket(Bucket=sys.argv[1])

# From here on, moto verifies the signature of every request.
settings.INITIAL_NO_AUTH_ACTION_COUNT = 0
print(port, key["AccessKeyId"], key["SecretAccessKey"], flush=True)
sys.stdin.read()
