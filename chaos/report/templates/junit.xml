<?xml version="1.0" encoding="UTF-8"?>
{% macro counts(cases) -%}
tests="{{ cases|length }}"
{%- for name, element in [["failures", "failure"], ["errors", "error"], ["skipped", "skipped"]] %}
 {{ name }}="{{ cases|selectattr("element", "eq", element)|list|length }}"
{%- endfor %}
{% endmacro %}
<testsuites name="rhumb drill" {{ counts(all_cases) }}>
{% for report, cases in suites %}
  <testsuite name="{{ report.name }}" {{ counts(cases) }} time="{{ report.seconds|length }}">
    <properties>
    {% for name in ["title", "promise", "hypothesis", "stage", "seed", "verdict"] %}
      <property name="{{ name }}" value="{{ report[name] }}"/>
    {% endfor %}
    </properties>
    {% for case in cases %}
    <testcase classname="{{ report.name }}" name="{{ case.name }}" time="{{ report.seconds|length if loop.first else 0 }}">
      {% if case.element %}
      <{{ case.element }} message="{{ case.message }}">{{ case.message }}</{{ case.element }}>
      {% else %}
      <system-out>{{ case.message }}</system-out>
      {% endif %}
    </testcase>
    {% endfor %}
  </testsuite>
{% endfor %}
</testsuites>
