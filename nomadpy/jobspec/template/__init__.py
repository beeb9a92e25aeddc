"""The template language: functions, limits, and static checks. Pure; clients use it to render templates."""
