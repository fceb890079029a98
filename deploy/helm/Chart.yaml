apiVersion: v2
name: watertable
description: An open, self-hosted DynamoDB with change streams
version: 0.5.0
appVersion: 0.5.0
