apiVersion: v2
name: quipu
description: A replicated commit log
version: 0.2.0
appVersion: 0.2.0
# The Pods are numbered from 1, which needs the field `ordinals` of a StatefulSet.
kubeVersion: ">=1.27.0-0"
